"""Hits that take outputs share their writes, as other hits do."""

from pathlib import Path

import pytest

from durable_queue import run
from durable_queue._cache import outputs_ahead
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue.testing import FlakyStorage
from tests.script import world

pytestmark = pytest.mark.medium

SCRIPT = """
OFFSET, RATE = 0, 2

@task(cache=True)
def first(number: int) -> int:
    return number + OFFSET

@task
def uncached(number: int) -> int:
    return number + OFFSET

@task(cache=True)
def second(number: int, row: int = 0) -> int:
    world.enter("second")
    return RATE * number + row

@task(cache_by=lambda number: number)
def by_value(number: int) -> int:
    world.enter("by_value")
    return 2 * number

@task(cache=True)
def read(number: int, file: Path) -> str:
    return file.read_text()

@task
def write(after: str, file: Path, text: str) -> None:
    file.write_text(text)
"""

ROWS = range(150)


class Counting(FlakyStorage):
    """Keeps the number of changes of each write."""

    capabilities = FlakyStorage.capabilities

    def __init__(self, inner):
        super().__init__(inner)
        self.writes = []

    async def apply(self, changes):
        self.writes.append(len(changes))
        await super().apply(changes)


@pytest.fixture
def script(edited):
    return edited.load(SCRIPT)


@pytest.fixture
def storage(edited):
    return Counting(edited.storage)


def rows_of(script, shape):
    shared = script.first.bind(1).output
    row = {
        "chain": lambda number: script.second.bind(script.first.bind(number).output),
        "cache_by": lambda number: script.by_value.bind(script.first.bind(number).output),
        "shared": lambda number: script.second.bind(shared, number),
        "mixed": lambda number: script.second.bind(shared if number % 2 else 1, number),
        "three stages": lambda number: script.second.bind(
            script.first.bind(script.first.bind(number).output).output
        ),
    }[shape]
    return list(map(row, ROWS))


@pytest.mark.parametrize("shape", ["chain", "cache_by", "shared", "mixed", "three stages"])
def test_a_rerun_needs_few_writes(script, storage, shape):
    """S29.1."""
    results = run(rows_of(script, shape), storage)
    world.taken(), storage.writes.clear()

    assert (run(rows_of(script, shape), storage), world.taken()) == (results, [])
    assert len(storage.writes) < len(ROWS) / 4


@pytest.mark.parametrize("shape", ["chain", "cache_by"])
def test_each_call_is_judged_by_the_output_that_it_gets_now(script, storage, shape):
    """S29.1: the last ten rows get numbers that no row has had."""
    run(rows_of(script, shape), storage)
    world.taken()
    script.OFFSET = 10

    assert run(rows_of(script, shape), storage) == [2 * (number + 10) for number in ROWS]
    assert len(world.taken()) == 10


def test_an_output_that_the_same_write_stores_is_read(script, storage):
    """S29.1: the write that completes an input also completes the hit that takes its output."""
    rows = [script.second.bind(script.uncached.bind(number).output) for number in ROWS]
    results = run(rows, storage)
    storage.writes.clear()

    assert run(rows, storage) == results
    assert len(storage.writes) < len(ROWS) + 10


def test_a_setting_that_changes_among_the_hits_is_noticed(script, storage):
    """S29.18: the call for the new row changes it."""
    shared = script.first.bind(1).output
    run([script.second.bind(shared, row) for row in range(20)], storage)
    world.hooks["by_value"] = lambda: setattr(script, "RATE", 100)
    rows = [script.second.bind(shared, row) for row in range(20)]
    rows.insert(10, script.by_value.bind(shared))

    assert run(rows, storage) == [*range(2, 12), 2, *range(110, 120)]


def test_a_hit_does_not_pass_a_task_that_an_earlier_hit_makes_ready(script, storage):
    """S29.1, S29.3: that task writes the file of the later hits."""
    file, shared = Path("file"), script.first.bind(1).output
    file.write_text("old")
    readers = [script.read.bind(shared, file) for _ in range(20)]
    run(readers, storage)
    writer = script.write.bind(readers[7].output, file, "newer")

    assert run([*readers[:8], writer, *readers[8:]], storage) == [*["old"] * 8, None, *["newer"] * 12]


@pytest.mark.parametrize(("step", "most"), [(1, 1), (2, 2), (5, 2.5)])
def test_misses_waste_few_look_ups(script, storage, monkeypatch, step, most):
    """Each row is decoded once, unless its look-up without an attempt was in vain."""
    shared = script.first.bind(1).output
    rows = [script.second.bind(shared, row) for row in ROWS]
    run([row for number, row in enumerate(rows) if number % step], storage)
    decoded, decode = [], TaskType.decode

    def counting(task_type, task, results=None, **options):
        if results:
            decoded.append(task.id)
        return decode(task_type, task, results, **options)

    monkeypatch.setattr(TaskType, "decode", counting)
    run(rows, storage)

    assert len(ROWS) <= len(decoded) <= most * len(ROWS)


def test_large_outputs_are_not_read_together(script, storage, monkeypatch):
    monkeypatch.setattr(outputs_ahead, "MOST_TEXT", 1)
    run(rows_of(script, "shared"), storage)
    storage.writes.clear()

    run(rows_of(script, "shared"), storage)

    assert len(storage.writes) > len(ROWS) / 4
