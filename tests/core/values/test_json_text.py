"""Canonical JSON text: what is written, what comes back, and what is refused with its path."""

import json
from collections import OrderedDict
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, PayloadError, StoredTask, task
from durable_queue._core.model.earlier_values import earlier_form
from durable_queue._core.util import json_text
from durable_queue._core.util.tags import Tag
from durable_queue._core.values.codec import decode_result
from durable_queue.serialization import make_converter
from tests.helpers.payload_samples import NAIVE, RING, SECRET, Level, Name, Text, refusal


def nested(depth):
    """A list inside a list, `depth` of them."""
    value = []
    for _ in range(depth - 1):
        value = [value]
    return value


def test_text_has_no_spaces_and_keeps_the_order_of_keys():
    """S1.6, S1.11: a value has one text, with minimal escapes, and the text is marked as canonical."""
    value = {"b": [1, 2.5, None, True, False], "a": {"z": "x y", "k": {}}, "Z": []}

    assert json_text.encode(value) == '{"b":[1,2.5,null,true,false],"a":{"z":"x y","k":{}},"Z":[]}'
    assert (
        json_text.encode(value, sort_keys=True)
        == '{"Z":[],"a":{"k":{},"z":"x y"},"b":[1,2.5,null,true,false]}'
    )
    assert json_text.encode(["é😀", 'q"\\', "\n\0"]) == '["é😀","q\\"\\\\","\\n\\u0000"]'
    assert type(json_text.encode({})) is json_text.JsonText


INTEGERS = [0, -1, 2**53 + 1, 2**63, -(2**63), 2**64, 10**640 - 1, -(10**640) + 1]
FLOATS = [0.1 + 0.2, -0.0, 1.0, 1e308, 5e-324]
TEXTS = ["", "\0", "  ", "é😀\u2028"]
CONTAINERS = [{"": 1, " ": {"a b": [[], {}]}}, [1, 1.0, True, "1", None]]


@pytest.mark.parametrize("value", [*INTEGERS, *FLOATS, *TEXTS, *CONTAINERS, True, False, None], ids=repr)
def test_a_value_comes_back_equal_and_of_the_same_type(value):
    """S2.2: compared by repr, which also shows the type and the sign of a zero."""
    text = json_text.encode([value])

    assert repr(json_text.decode(text)) == repr(json.loads(text)) == repr([value])
    assert json_text.decode(f" {text}\n") == [value]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"a": [1, {"b": 1j}]}, "$.a[1].b: a value of type complex is not JSON"),
        ({"n": 10**640}, "$.n: an int of more than 640 digits cannot be stored"),
        ([-(10**640)], "$[0]: an int of more than 640 digits cannot be stored"),
        ({"n": 10**5000}, "$.n: an int of more than 640 digits cannot be stored"),
        ({"t": ["ok", "\ud800"]}, "$.t[1]: a string with a lone surrogate cannot be stored"),
        ({"t": {"\udfff": 1}}, "$.t: a string with a lone surrogate cannot be stored"),
        ({"d": {1: "a"}}, "$.d: object keys must be strings, not int"),
        ({1: "a", "1": "b"}, "$: object keys must be strings, not int"),
        ({True: "a"}, "$: object keys must be strings, not bool"),
        ({None: "a"}, "$: object keys must be strings, not NoneType"),
        ({Text("k"): "a"}, "$: object keys must be strings, not Text"),
        ([(1, 2)], "$[0]: a value of type tuple is not JSON"),
        ([{1}], "$[0]: a value of type set is not JSON"),
        ([b"x"], "$[0]: a value of type bytes is not JSON"),
        ([Decimal("1.5")], "$[0]: a value of type Decimal is not JSON"),
        ([datetime(2030, 1, 1, tzinfo=UTC)], "$[0]: a value of type datetime is not JSON"),
        ([Text("x")], "$[0]: a value of type Text is not JSON"),
        ([Level.HIGH], "$[0]: a value of type Level is not JSON"),
        ([Name.ANN], "$[0]: a value of type Name is not JSON"),
        ([OrderedDict()], "$[0]: a value of type OrderedDict is not JSON"),
        ({"at": NAIVE}, "$.at: a value of type datetime is not JSON"),
        (RING, "$" + "[0]" * 100 + ": nested deeper than 100 levels"),
        ([object()], "$[0]: a value of type object is not JSON"),
    ],
)
def test_what_would_change_is_refused_with_its_path(value, message):
    """S1.7, S2.2: whatever would not come back equal and of the same type is refused, with its path."""
    error = refusal(json_text.encode, value)

    assert str(error) == message
    assert error.path == message.partition(": ")[0]
    assert error.reason == message.partition(": ")[2]


def test_a_path_tells_no_key_that_may_be_data():
    """S1.8: only keys that look like field names stand in a path."""
    error = refusal(json_text.encode, {"ok": {f"{SECRET}@example.org": {1}}})

    assert str(error) == "$.ok.*: a value of type set is not JSON"
    for key, shown in (("a" * 60, "a" * 60), ("a" * 61, "*"), ("", "*"), ("1a", "*")):
        error = refusal(json_text.encode, {key: {1}})
        assert error.path == f"$.{shown}"


def test_the_depth_limit_is_the_same_everywhere():
    """S2.2: 100 levels are accepted; any more are a PayloadError and never a RecursionError."""
    mixed = nested(50)
    for _ in range(50):
        mixed = {"inner": mixed}

    for value in (nested(100), mixed):
        assert json_text.decode(json_text.encode(value)) == value
    for value in ({"inner": mixed}, *map(nested, [101, 500, 950, 1000, 100_000])):
        assert refusal(json_text.encode, value).reason == "nested deeper than 100 levels"


def test_a_value_that_grows_without_end_is_refused_soon(monkeypatch):
    """S2.2: lists that contain each other twice over are refused before they are walked whole."""
    monkeypatch.setattr(json_text, "SIZE_LIMIT", 2_000)
    value = []
    for _ in range(60):
        value = [value, value]

    with pytest.raises(PayloadError, match="more than the limit of 2000"):
        json_text.encode(value)


@pytest.mark.medium
def test_the_size_limit_counts_bytes():
    """S2.2: a payload of exactly 16 MiB is accepted, one byte more is refused and the size is told."""
    limit = 16 * 1024 * 1024
    two_bytes_each = "é" * ((limit - 2) // 2)

    assert len(json_text.encode("x" * (limit - 2))) == limit
    assert len(json_text.encode(two_bytes_each).encode()) == limit
    with pytest.raises(PayloadError, match=f"{limit + 1} bytes of JSON are more than the limit of {limit}"):
        json_text.encode("x" * (limit - 1))
    with pytest.raises(PayloadError, match=f"{limit + 2} bytes of JSON are more than the limit of {limit}"):
        json_text.encode(two_bytes_each + "é")


@pytest.mark.parametrize(
    "text",
    [
        "",
        SECRET,
        f'{{"password": {SECRET}}}',
        f'["{SECRET}"',
        f'["{SECRET}"] x',
        f'["{SECRET}", NaN]',
        f'["{SECRET}", Infinity]',
        f'["{SECRET}", 1e400]',
        f'["{SECRET}", -1e400]',
        f'["{SECRET}", {"9" * 5000}]',
        f'["{SECRET}", {"[" * 100_000}{"]" * 100_000}]',
    ],
    ids=range(11),
)
def test_text_that_is_not_json_is_refused_without_repeating_it(text):
    """S1.11: text that does not decode is a PayloadError, and nothing of the text stands in it."""
    error = refusal(json_text.decode, text)

    assert SECRET not in str(error)
    assert error.__suppress_context__ or error.__context__ is None


def test_the_text_is_the_same_without_the_c_encoder(monkeypatch):
    value = {"b": [1, 0.1, None, True], "a": "é\n"}
    text = json_text.encode(value)
    monkeypatch.setattr("json.encoder.c_make_encoder", None)
    monkeypatch.setattr(json_text, "_chunks", json_text._make_encoder(sort_keys=False))
    assert json_text.encode(value) == text


@pytest.mark.parametrize("end", ["", "é😀", '\\n\\\\"'])
def test_a_long_string_has_the_text_that_the_json_module_gives(end):
    """S2.2: every ASCII character is among it."""
    value = {"short": "\n", "long": "".join(map(chr, range(128))) * 100 + end}

    text = json_text.encode(value, length=len(value["long"]))

    assert text == json.dumps(value, ensure_ascii=False, separators=(",", ":"))


LOOKALIKES = [
    {"$py.date": "2030-01-31"},
    {"$$py.date": "2030-01-31"},
    {"$py.date": "2030-01-31", "more": 1},
    {"$py.tuple": {"$py.": {"$float": "NaN"}}},
    {'{"$py.date": ': '{"$py.date": "2030-01-31"}'},
]


@pytest.mark.parametrize("value", LOOKALIKES, ids=str)
def test_a_dict_that_looks_like_a_tag_stays_a_dict(value):
    """S2.2: alone, beside a tag and inside one."""
    tagged = [value, Tag("tuple", [value])]
    text = json_text.encode(tagged)

    assert json_text.decode(json_text.encode(value)) == value
    assert repr(json_text.decode(text)) == repr(tagged)
    assert json_text.plain(text) == [value, [value]]


@task
def echo(value):
    return value


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (date(2030, 1, 31), {"$py.date": "2030-01-31"}),
        ({"$py.date": "2030-01-31"}, {"$$py.date": "2030-01-31"}),
        ({"$$py.date": "2030-01-31"}, {"$$$py.date": "2030-01-31"}),
        ({"$py.date": 1, "more": (2,)}, {"$py.date": 1, "more": {"$py.tuple": [2]}}),
        (({"$py.set": {1}},), {"$py.tuple": [{"$$py.set": {"$py.set": [1]}}]}),
        ((float("inf"),), {"$py.tuple": [{"$float": "Infinity"}]}),
    ],
    ids=str,
)
async def test_the_json_of_a_record_keeps_tags_and_lookalikes_apart(value, shown):
    """S1.11: it may pass through any JSON library, which drops the space of a tag."""
    async with DurableQueue(MemoryQueueStorage(), tasks=[echo]) as queue:
        record = await queue.wait(await queue.enqueue(echo.bind(value)))
    data = json.loads(json.dumps(record.to_json(), allow_nan=False))
    again = StoredTask.from_json(data)

    assert (data["payload"], data["result"]) == ({"value": shown}, shown)
    assert (again.payload_text, again.result_text) == (record.payload_text, record.result_text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f'{{"$py.date": "2030-01-31","{SECRET}":1}}', "$: a stored tag is damaged"),
        (f'{{"$py.date": "{SECRET}"', "$: stored text is not valid JSON"),
        (f'[{{"$py.date": "{SECRET}"}}]', "$[0]: is not a valid date (ValueError)"),
        (f'{{"$py.tuple": "{SECRET}"}}', "$: has a tag that is damaged, or is of a later release"),
        (f'{{"$py.future": ["{SECRET}"]}}', "$: has a tag that is damaged, or is of a later release"),
        (f'{{"$py.deque(x)": ["{SECRET}"]}}', "$: is not a valid"),
        (f'{{"$py.defaultdict(print)": {{"a":"{SECRET}"}}}}', "$: is not a valid"),
        (f'{{"$py.dict+keys": {{"{SECRET}":1}}}}', "$: stored text is not valid JSON"),
        (f'{{"$py.gone:Class": "{SECRET}"}}', "$: was stored as 'gone:Class', which is not defined here"),
        (f'{{"$py.json:loads": "{SECRET}"}}', "$: was stored as 'json:loads', which is not defined here"),
    ],
)
def test_a_damaged_tag_is_refused_without_its_content(text, message):
    """S1.8, S1.11."""
    error = refusal(decode_result, make_converter(), text)

    assert str(error).startswith(message)
    assert SECRET not in str(error)


def test_a_damaged_text_that_is_too_deep_for_a_recursion_is_refused():
    text = "[" * 2000 + '{"$float": "NaN"}' + "]" * 2000

    for read in (
        json_text.marked,
        lambda text: json_text.without_tags(json_text.decode(text)),
        lambda text: earlier_form(text, '{"asIs":[]}'),
    ):
        assert refusal(read, text).reason == "nested too deeply to decode here"
