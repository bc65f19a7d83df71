"""Payloads, results and names: what comes back equal, what is refused, and their limits (S1.6, S2.2, S5.1)."""

from dataclasses import make_dataclass
from enum import Enum
from unittest.mock import AsyncMock

import attrs
import pytest

from durable_queue import HandOffError, PayloadError, TaskNotFoundError, TaskStatus
from tests.core.engine.common import assert_task, memory_only, run, run_all, sqlite_only, tries
from tests.core.engine.handlers import echo, returning, succeed
from tests.helpers.support import Anything, Work, assert_untouched
from tests.sqlite.support import execute

CYCLIC = []
CYCLIC.append(CYCLIC)
REFUSED = [
    *("\ud800", {"\ud800": 1}, CYCLIC, object(), lambda: None),
    *(Enum("Colour", "RED")["RED"], type("Text", (str,), {})("x"), make_dataclass("Point", ["x"])(1)),
]


@memory_only
@pytest.mark.parametrize(
    ("value", "path"),
    [
        *((value, "$.value") for value in REFUSED),
        pytest.param(10**5000, "$.value", id="10**5000"),
        ({"a": [1, {"b": 1j}]}, "$.value.a[1].b"),
        (["fine", "\udfff"], "$.value[1]"),
    ],
)
async def test_a_value_that_would_change_is_refused(queue, value, path):
    """S2.2: what has no stored form, or would not come back equal, is refused with its path, and nothing is stored."""
    queue.register(Anything, succeed)
    queue.register(Work, succeed)
    with pytest.raises(PayloadError) as caught:
        await queue.enqueue(Anything(value))
    assert caught.value.path.startswith(path)
    with pytest.raises(PayloadError):
        await queue.enqueue_all([Anything(1), Anything(value)])
    await assert_untouched(queue)


NUMBERS = [0, 2**62, 2**63, 2**64, -(2**63), 10**400, 0.1 + 0.2, 5e-324, 1.7976931348623157e308, -0.0]
TEXTS = ["", "1e400", "a\0b", "é\u2028 \U0001f600 \x7f"]
CONTAINERS = [[], {"a": [1, None, "x"]}, {"": {"a.b": [[], {}]}, "1": "b"}, [1, 1.0, "1", True, None]]
VALUES = [None, True, False, *NUMBERS, *TEXTS, *CONTAINERS]


async def test_a_value_comes_back_equal_and_of_the_same_type(queue):
    """S1.6, S5.1: a JSON value reaches the handler, and as a result comes back, equal and of the same type."""
    handler = AsyncMock(side_effect=echo)
    queue.register(Anything, handler)
    await queue.start()
    for value in VALUES:
        task = await queue.wait(await queue.enqueue(Anything(value)))
        stored = await queue.get_task(task.id)
        assert_task(stored, "completed", last_failure=None)
        for back in (handler.call_args.args[0].value, task.payload["value"], task.result, stored.result):
            assert repr(back) == repr(value)


@sqlite_only
async def test_what_stands_in_the_file_is_json(queue, tmp_path):
    """S1.1: SQLite itself takes every stored payload and result for valid JSON."""
    queue.register(Anything, echo)
    await queue.enqueue_all([Anything(value) for value in VALUES])
    await run_all(queue)
    # A result of None is no row.
    for table, rows in (("payloads", len(VALUES)), ("results", len(VALUES) - 1)):
        query = f"SELECT count(*), sum(json_valid(text)) FROM {table}"
        assert execute(tmp_path / "queue.db", query) == [(rows, rows)]


def nested(depth):
    """A list of so many levels."""
    value = []
    for _ in range(depth - 1):
        value = [value]
    return value


@memory_only
@pytest.mark.slow
async def test_nesting(queue):
    """S2.2: up to the limit a nesting is delivered; beyond it is refused at any depth, also in a result."""
    returned = {}
    queue.register(Work, AsyncMock(side_effect=lambda task, context: returned[task.n]))
    queue.register(Anything, echo)
    await queue.start()
    for depth in (50, 99):
        task = await queue.wait(await queue.enqueue(Anything(nested(depth))))
        assert task.result == nested(depth)
    for depth in (101, 500, *range(900, 1001), 100_000):
        with pytest.raises(PayloadError, match="nested"):
            await queue.enqueue(Anything(nested(depth)))
        returned[depth] = nested(depth)
        task = await queue.wait(await queue.enqueue(Work(depth)))
        assert_task(task, "failed", attempts=1, error_type="PayloadError")
        while returned[depth]:
            # Taken apart by hand: the interpreter would recurse.
            returned[depth] = returned[depth].pop()


@memory_only
async def test_a_caller_near_the_end_of_its_stack(queue):
    """S2.2: from however deep a call comes, it is refused and leaves no row, or what it enqueues is delivered."""
    queue.register(Anything, echo)

    async def enqueue_from(depth):
        return await (enqueue_from(depth - 1) if depth else queue.enqueue(Anything(nested(98))))

    accepted, refused = [], 0
    for depth in range(100, 1000, 10):
        try:
            accepted.append(await enqueue_from(depth))
        except PayloadError, RecursionError:
            refused += 1
    assert accepted
    assert refused
    await queue.start()
    for task_id in accepted:
        assert (await queue.wait(task_id)).result == nested(98)
    assert len(await queue.get_tasks()) == len(accepted)


async def test_a_payload_is_a_snapshot(queue):
    """S1.6: changing what was enqueued, the record's payload or the handler's task changes nothing stored."""
    seen = []

    async def change(task, context):
        seen.append(list(task.value))
        task.value.append("by the handler")
        if context.attempt == 1:
            raise OSError
        return task.value

    queue.register(Anything, change, retry_policy=tries(2))
    value = ["a"]
    task_id = await queue.enqueue(Anything(value))
    value.append("after")
    task = await queue.get_task(task_id)
    task.payload["value"].append("by a reader")
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        task.status = TaskStatus.COMPLETED
    await queue.start()
    done = await queue.wait(task_id)
    assert seen == [["a"], ["a"]]
    assert done.payload == {"value": ["a"]}
    assert done.result == ["a", "by the handler"]
    done.result.append("by a reader")
    assert done.result == ["a", "by the handler"]


MIB = 1024 * 1024
ENVELOPE = len('{"value":""}')
"""What stands around a text in the payload of `Anything`."""


@sqlite_only
@pytest.mark.slow
async def test_a_payload_just_within_the_limit_and_one_byte_above(queue):
    """S2.2: 16 MiB of JSON are stored and come back; one byte more is refused with its size, and no row is left."""
    queue.register(Anything, echo)
    await queue.start()
    largest = "x" * (16 * MIB - ENVELOPE)
    task = await queue.wait(await queue.enqueue(Anything(largest)))
    assert task.result == largest
    for value, size in ((largest + "x", 16 * MIB + 1), ("x" * 17 * MIB, r"at least \d+")):
        with pytest.raises(PayloadError, match=f"{size} bytes of JSON are more than the limit of 16777216$"):
            await queue.enqueue(Anything(value))
    assert len(await queue.get_tasks()) == 1


@pytest.mark.medium
@sqlite_only
@pytest.mark.parametrize(("size", "fits"), [(16 * MIB, True), (16 * MIB + 1, False), (17 * MIB, False)])
async def test_a_result_just_within_the_limit_and_above(queue, size, fits):
    """S5.1: a result of 16 MiB is stored; a larger one fails the task after one start, and names the limit."""
    record = await run(queue, returning("x" * (size - 2)))
    assert record.attempts == 1
    if fits:
        assert (record.status, len(record.result)) == (TaskStatus.COMPLETED, size - 2)
    else:
        assert record.status is TaskStatus.FAILED
        assert "bytes of JSON are more than the limit of 16777216" in record.last_failure.error


@pytest.mark.parametrize(
    ("fits", "above"), [(nested(99), nested(100)), (10**640 - 1, 10**640)], ids=["depth", "digits"]
)
async def test_depth_and_digits_at_their_limits(queue, fits, above):
    """S2.2, S5.1: 100 levels and 640 digits are taken, in payload and result; 101 and 641 are refused."""
    queue.register(Anything, echo)
    queue.register(Work, lambda task, context: {"value": above if task.n else fits})
    await queue.start()
    task = await queue.wait(await queue.enqueue(Anything(fits)))
    assert task.result == fits
    with pytest.raises(PayloadError):
        await queue.enqueue(Anything(above))
    assert (await queue.wait(await queue.enqueue(Work(0)))).result == {"value": fits}
    assert (await queue.wait(await queue.enqueue(Work(1)))).last_failure.error_type == "PayloadError"


LONGEST = "n" * 1_000


async def test_names_of_a_thousand_characters_are_taken_and_of_one_more_refused(make_queue):
    """S1.10: ids, types, keys, groups, references, dependencies: the same limit, wherever they enter."""
    names = iter([LONGEST, LONGEST + "n"])
    queue = make_queue(id_generator=lambda: next(names))
    kind = attrs.make_class("Kind", ["n"], frozen=True)

    def hand_off(task, context):
        with pytest.raises(ValueError, match="reference has 1001 characters; at most 1000 are allowed"):
            context.hand_off(LONGEST + "n")
        return context.hand_off(LONGEST)

    with pytest.raises(ValueError, match="1001 characters"):
        queue.register(kind, hand_off, type=LONGEST + "n")
    queue.register(kind, hand_off, type=LONGEST)
    task_id = await queue.enqueue(kind(1), deduplication_key=LONGEST, idempotency_key=LONGEST, group=LONGEST)
    assert task_id == LONGEST
    with pytest.raises(ValueError, match="1001 characters"):
        await queue.enqueue(kind(1))
    for option in ("deduplication_key", "idempotency_key", "group"):
        with pytest.raises(ValueError, match=f"{option} has 1001 characters"):
            await queue.enqueue(kind(1), **{option: LONGEST + "n"})
    with pytest.raises(ValueError, match="1001 characters"):
        await queue.enqueue(kind(1), depends_on=[LONGEST + "n"])

    await run_all(queue)
    (task,) = await queue.get_tasks(group=LONGEST)
    assert (task.id, task.type, task.hand_off_reference) == (LONGEST, LONGEST, LONGEST)
    with pytest.raises(ValueError, match="reference has 1001 characters"):
        await queue.complete_hand_off(LONGEST, reference=LONGEST + "n")
    with pytest.raises(HandOffError):
        await queue.complete_hand_off(LONGEST, reference=LONGEST[1:])
    assert await queue.complete_hand_off(LONGEST, reference=LONGEST) is True
    with pytest.raises(ValueError, match="1001 characters"):
        await queue.get_task(LONGEST + "n")
    with pytest.raises(TaskNotFoundError):
        await queue.cancel(LONGEST[1:])


async def test_what_is_kept_of_an_error(queue):
    """S5.5: 4,000 characters of text and 20,000 of traceback are kept whole; of longer ones as many and a note."""

    async def fail(task, context):
        raise ValueError(task.value)

    async def failure_with(text):
        return (await queue.wait(await queue.enqueue(Anything(text)))).last_failure

    queue.register(Anything, fail)
    await queue.start()

    note = " ... [1 characters cut] ... "
    whole = await failure_with("ab" * 2_000)
    assert whole.error == "ab" * 2_000
    cut = await failure_with("a" * 2_000 + "x" + "b" * 2_000)
    assert cut.error == "a" * 2_000 + note + "b" * 2_000

    around = len(whole.stack_trace) - 4_000
    for length, kept, cuts in ((20_000, 20_000, 0), (20_001, 20_000 + len(note), 1)):
        trace = (await failure_with("x" * (length - around))).stack_trace
        assert (len(trace), trace.count(note), trace.count("characters cut")) == (kept, cuts, cuts)
