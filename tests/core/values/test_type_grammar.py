"""Generated task classes come back equal; `python -m tests.core.values.test_type_grammar 10000` tries more."""

import itertools
import sys
import types
from contextlib import contextmanager

import pytest
from hypothesis import HealthCheck, given, note, settings

from durable_queue._core.util import json_text
from durable_queue._core.values.codec import decode_result
from durable_queue._core.values.hooks import size_with
from durable_queue.serialization import PayloadCodec, encode_result, make_converter
from tests.core.values.type_grammar import modules, text_of

SETTINGS = settings(database=None, deadline=None, suppress_health_check=list(HealthCheck))
NUMBERS = itertools.count()


@contextmanager
def imported(source):
    number = next(NUMBERS)
    module = sys.modules[f"generated{number}"] = types.ModuleType(f"generated{number}")
    try:
        exec(source, vars(module))
        yield module
    finally:
        del sys.modules[module.__name__]


def check(source):
    note(source)
    with imported(source) as module:
        converter, kind = make_converter(), type(module.given)
        codec = PayloadCodec(converter, kind)
        text = codec.encode(module.given)
        as_result = decode_result(converter, encode_result(converter, module.given))

        assert text_of(json_text.plain(text)) == module.text
        assert module.may_have_tags or not json_text.has_tags(text)
        assert repr(codec.decode(text)) == repr(as_result) == repr(module.given)
        assert size_with(converter.get_unstructure_hook(kind), module.given) <= len(text)


@pytest.mark.slow
@pytest.mark.usefixtures("unfrozen_heap")
@settings(SETTINGS, derandomize=True, max_examples=250)
@given(modules())
def test_a_value_of_its_declared_type_is_stored_in_the_documented_form(source):
    """S1.11, S2.2, S5.1: it comes back as it was, and its size is never overestimated."""
    check(source)


if __name__ == "__main__":
    settings(SETTINGS, max_examples=int(sys.argv[1]))(given(modules())(check))()
