"""Generated task classes come back equal; `python -m tests.core.values.test_type_grammar 10000` tries more."""

import itertools
import json
import sys
import types
from contextlib import contextmanager

import pytest
from hypothesis import HealthCheck, given, note, settings

from durable_queue._core.values.collection_hooks import size_with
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


def with_sorted_keys(text):
    return text_of(json.loads(text))


def check(source):
    note(source)
    with imported(source) as module:
        converter, kind = make_converter(), type(module.given)
        codec = PayloadCodec(converter, kind)

        assert with_sorted_keys(codec.encode(module.given)) == module.text
        assert codec.decode(module.text) == module.back
        assert repr(codec.decode(codec.encode(module.given))) == repr(module.back)
        assert encode_result(make_converter(), module.given) == codec.encode(module.given)
        assert size_with(converter.get_unstructure_hook(kind), module.given) <= len(module.text)


@pytest.mark.slow
@pytest.mark.usefixtures("unfrozen_heap")
@settings(SETTINGS, derandomize=True, max_examples=250)
@given(modules())
def test_a_value_of_its_declared_type_is_stored_in_the_documented_form(source):
    """S1.11, S2.2, S5.1: it comes back as declared, and its size is never overestimated."""
    check(source)


if __name__ == "__main__":
    settings(SETTINGS, max_examples=int(sys.argv[1]))(given(modules())(check))()
