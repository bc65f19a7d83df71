"""A list of exactly the declared scalar skips the hook of each element, and nothing shows that but the time."""

import attrs
import pytest

from durable_queue import PayloadError
from durable_queue.serialization import PayloadCodec, make_converter


@attrs.frozen
class Numbers:
    counts: tuple[int, ...] = ()
    sizes: list[float] = attrs.Factory(list)


def test_the_declared_collection_comes_back_and_an_int_stays_one():
    task = PayloadCodec(make_converter(), Numbers).decode('{"counts":[1,2],"sizes":[1.5,2]}')

    assert repr(task) == "Numbers(counts=(1, 2), sizes=[1.5, 2])"


@pytest.mark.parametrize(
    ("counts", "path"), [("[1,true]", "$.counts[1]"), ('["1"]', "$.counts[0]"), ("1", "$.counts")]
)
def test_any_other_value_is_refused_with_its_path(counts, path):
    with pytest.raises(PayloadError) as refused:
        PayloadCodec(make_converter(), Numbers).decode(f'{{"counts":{counts}}}')

    assert refused.value.path == path


def test_a_hook_of_the_application_sees_each_element():
    converter = make_converter()
    converter.register_structure_hook(int, lambda value, _: -value)

    assert PayloadCodec(converter, Numbers).decode('{"counts":[1,2]}').counts == (-1, -2)
