"""A value beyond the size limit is refused before it is converted, whatever makes it large."""

import tracemalloc
from collections import defaultdict, deque
from collections.abc import Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple, TypedDict
from unittest.mock import patch

import attrs
import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, PayloadError, TaskStatus
from durable_queue._core.util import json_text
from durable_queue.serialization import encode_result, make_converter
from tests.helpers.payload_samples import FIVE, Node, codec_of, task_with, with_hooks

LIMIT = 20_000
TEXT, BLOB = "x" * 10_000, bytes(10_000)


small_limit = patch.object(json_text, "SIZE_LIMIT", LIMIT)


@contextmanager
def little_memory():
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()


class Named(NamedTuple):
    blob: bytes


class Keyed(TypedDict):
    blob: bytes


@attrs.frozen
class Holder:
    field: Any


def tree(depth):
    return Node(0, [tree(depth - 1)] * 2 if depth else [])


HUGE = {
    "one text": (str, lambda: TEXT * 500),
    "one blob": (bytes, lambda: BLOB * 500),
    "optional": (bytes | None, lambda: BLOB * 500),
    "texts": (list[str], lambda: [TEXT] * 500),
    "blobs": (list[bytes], lambda: [BLOB] * 500),
    "keys": (Any, lambda: [{TEXT: 1}] * 500),
    "values": (dict[str, bytes], lambda: dict.fromkeys(map(str, range(500)), BLOB)),
    "defaultdict": (defaultdict[str, bytes], lambda: defaultdict(bytes, {str(n): BLOB for n in range(500)})),
    "long ints": (list[int], lambda: [10**600] * 5000),
    "ids": (list[type(FIVE)], lambda: [FIVE] * 100_000),
    "matrix": (list[list[int]], lambda: [[0] * 1000] * 1000),
    "numbers": (Sequence[int], lambda: deque([0] * 500_000)),
    "named tuples": (list[Named], lambda: [Named(BLOB)] * 500),
    "typed dicts": (list[Keyed], lambda: [{"blob": BLOB}] * 500),
    "union": (list[bytes] | list[int] | str, lambda: [BLOB] * 500),
    "shared nodes": (Node, lambda: tree(14)),
}


@pytest.mark.medium
@pytest.mark.parametrize("way", ["payload", "instance as result", "result"])
@pytest.mark.parametrize("name", HUGE)
@small_limit
def test_a_huge_value_is_refused_without_a_copy(name, way):
    """S2.2, S5.1: the error names the limit."""
    kind, make = HUGE[name]
    converter, task = make_converter(), task_with(kind)(make())
    codec = codec_of(type(task), converter)
    encode = {
        "payload": lambda: codec.encode(task),
        "instance as result": lambda: encode_result(converter, Holder(task.field)),
        "result": lambda: encode_result(converter, task.field),
    }[way]

    with little_memory(), pytest.raises(PayloadError, match=f"more than the limit of {LIMIT}$"):
        encode()


@small_limit
def test_a_hook_may_store_a_huge_value_under_a_short_name():
    """S2.2: the limit is on what is stored."""
    blob, kind = BLOB * 500, task_with(list[bytes])
    codec = codec_of(kind, with_hooks(bytes, lambda _: "name", lambda _: blob))

    assert codec.encode(kind([blob])) == '{"field":["name"]}'


@pytest.mark.parametrize("way", ["result", "step", "progress"])
@small_limit
async def test_what_a_handler_passes_on_is_measured_first(way):
    """S5.1: a result fails the task, and a progress message is cut."""
    kind, texts = task_with(int), ["", TEXT * 500]

    async def handle(task, context):
        text = texts[task.field]
        if way == "step":
            await context.step("one", lambda: text)
        if way == "progress":
            context.report_progress(1, text)
        return text if way == "result" else None

    async with DurableQueue(MemoryQueueStorage()) as queue:
        queue.register(kind, handle, type="task")
        await queue.wait(await queue.enqueue(kind(0)))  # loads what is imported at its first use
        with little_memory():
            task = await queue.wait(await queue.enqueue(kind(1)))

    if way == "progress":
        assert task.status is TaskStatus.COMPLETED
    else:
        assert "more than the limit" in task.last_failure.error
