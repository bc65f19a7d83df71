"""Batched functions under `run`, with the cache, in a simulation, and from another queue."""

import logging
import sqlite3
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, RateLimit, batched, run, task
from durable_queue.testing import simulate
from durable_queue_sqlite import SqliteEnqueuer

CALLS = logging.getLogger("calls of embed")
"""The cache would take a list of the calls for a setting that changes."""


@pytest.fixture
def calls(caplog):
    """Return the lists that `embed` has got since the last time."""
    caplog.set_level(logging.INFO, CALLS.name)

    def take():
        assert [one.message for one in caplog.records if one.levelno >= logging.WARNING] == []
        taken = [one.args[0] for one in caplog.records if one.name == CALLS.name]
        caplog.clear()
        return taken

    return take


def embed(texts: list[str]) -> list[int]:
    CALLS.info("%s", list(texts))
    return [len(text) for text in texts]


def embed_all(texts, storage, *, size=10, wait=None, slots=1, **options):
    function = task(batched(size, wait=wait)(embed), **options)
    results = run(
        [function.bind(text) for text in texts], storage, tasks=[function], max_concurrent_tasks=slots
    )
    assert results == [*map(len, texts)]


CACHES = [{"cache": True}, {"cache_by": lambda text: text}]


@pytest.mark.medium
@pytest.mark.parametrize("slots", [1, 4])
@pytest.mark.parametrize("options", CACHES)
def test_new_items_among_the_old_share_one_call_and_one_start_of_the_rate(tmp_path, calls, slots, options):
    """S35.10: another size is no edit."""
    texts = [str(number) for number in range(300)]
    embed_all(texts, tmp_path / "run.db", size=100, slots=slots, **options)
    assert [*map(len, calls())] == [100] * 3
    new = [f"new {number}" for number in range(8)]
    for number, text in enumerate(new):
        texts.insert(40 * number, text)

    embed_all(texts, tmp_path / "run.db", wait=9, slots=slots, rate_limit=RateLimit(1, per=3600), **options)

    assert [*map(sorted, calls())] == [new]


@pytest.mark.medium
def test_the_last_tenth_of_a_call_is_not_filled_again(tmp_path, calls):
    """S35.10."""
    embed_all(["old", "older"], tmp_path / "run.db", cache=True)
    new = [str(number) for number in range(20)]

    embed_all([*new[:19], "old", "older", new[19]], tmp_path / "run.db", size=20, cache=True)

    assert calls()[1:] == [new[:19], new[19:]]


@pytest.mark.parametrize("slots", [1, 3])
@pytest.mark.parametrize("options", CACHES)
def test_equal_items_are_paid_once(calls, slots, options):
    """S35.10."""
    embed_all(list("aabacccccccccccccdab"), MemoryQueueStorage(), size=4, slots=slots, **options)

    made = calls()
    assert sorted(text for call in made for text in call) == list("abcd")
    # With several slots, equal items are claimed together before any of them is in a call.
    assert len(made) == 1 or slots > 1


@pytest.mark.medium
def test_the_repetitions_of_a_hit_do_not_keep_new_items_apart(tmp_path, calls):
    """S35.10."""
    embed_all([""], tmp_path / "run.db", cache=True)

    embed_all(["a", *[""] * 700, "b"], tmp_path / "run.db", size=100, cache=True)

    assert calls() == [[""], ["a", "b"]]


def count_bytes(files: list[Path]) -> list[int]:
    CALLS.info("%s", [file.name for file in files])
    return [len(file.read_bytes()) for file in files]


@pytest.mark.medium
def test_each_item_has_its_own_files(tmp_path, calls):
    """S35.10."""
    function, files = task(batched(9)(count_bytes), cache=True), [tmp_path / name for name in "abc"]
    for file in files:
        file.write_text("x")
    run([function.bind(file) for file in files], tmp_path / "run.db", tasks=[function])
    files[1].write_text("xyz")

    assert run([function.bind(file) for file in files], tmp_path / "run.db", tasks=[function]) == [1, 3, 1]
    assert calls() == [["a", "b", "c"], ["b"]]


@task
def fetch(number: int) -> str:
    return str(number)


def test_a_script_collects_items_behind_their_inputs_and_never_waits_idly(calls):
    """S35.9."""
    function = task(batched(100, wait=3600)(embed))
    with simulate() as clock:
        began = clock.now()
        bound = [function.bind(fetch.bind(number).output) for number in range(20)]
        run(bound, MemoryQueueStorage(), tasks=[function, fetch])
        assert clock.now() == began
    assert [*map(len, calls())] == [1, 19]


def test_a_script_waits_for_the_items_of_inputs_that_a_rate_holds_back(calls):
    """S35.9."""
    slow = task(fetch, rate_limit=RateLimit(1, per=1))
    function = task(batched(100, wait=3600)(embed))
    with simulate() as clock:
        began = clock.now()
        bound = [function.bind(slow.bind(number).output) for number in range(10)]
        run(bound, MemoryQueueStorage(), tasks=[function, slow])
        assert (clock.now() - began).total_seconds() == 9
    assert [*map(len, calls())] == [1, 9]


def test_a_stand_in_gets_the_list():
    """S35.11."""
    function, stand_in = task(batched(9)(embed)), Mock(side_effect=lambda texts: [*range(len(texts))])
    with simulate(stand_ins={function: stand_in}):
        assert run([function.bind(text) for text in "abc"], MemoryQueueStorage(), tasks=[function]) == [
            0,
            1,
            2,
        ]
        assert function("d") == 0
    assert [call.args for call in stand_in.call_args_list] == [(["a", "b", "c"],), (["d"],)]


def test_a_seed_fixes_the_calls():
    """S35.11."""

    def play(seed):
        seen = []

        def sleep_and_embed(texts):
            seen.append(list(texts))
            clock.sleep(1)
            if len(seen) == 2:
                raise OSError
            return [*map(len, texts)]

        function = task(batched(3)(embed), retries=1)
        with simulate(seed=seed, stand_ins={function: sleep_and_embed}) as clock:
            bound = [function.bind(fetch.bind(number).output) for number in range(8)]
            assert (
                run(bound, MemoryQueueStorage(), tasks=[function, fetch], max_concurrent_tasks=3) == [1] * 8
            )
        return seen

    assert play(1) == play(1)
    assert play(1) != play(2)


@pytest.mark.medium
def test_an_exit_of_the_function_interrupts_all_its_tasks(tmp_path):
    """S35.8: so the item that exits ends up alone."""

    @task
    @batched(3)
    def leave(numbers: list[int]) -> None:
        seen.append(numbers)
        if 1 in numbers:
            raise SystemExit(3)

    seen, bound = [], [leave.bind(number) for number in range(3)]
    for _ in range(4):
        with pytest.raises(SystemExit):
            run(bound, tmp_path / "run.db", tasks=[leave])
    assert seen == [[0, 1, 2]] * 3 + [[0], [1]]


@pytest.mark.medium
def test_items_from_another_connection_share_calls(tmp_path, calls):
    """S35.1."""
    function, file = task(batched(10)(embed)), tmp_path / "queue.db"
    with BlockingQueue(file, tasks=[function]) as queue, closing(sqlite3.connect(file, timeout=60)) as db:
        with db:
            db.execute("BEGIN IMMEDIATE")
            ids = [SqliteEnqueuer(db, queue).enqueue(function.bind("x" * size)) for size in range(15)]
        assert [queue.result(one) for one in ids] == [*range(15)]
    assert [*map(len, calls())] == [10, 5]


@pytest.mark.medium
@pytest.mark.parametrize("size", [100, 300])
def test_the_items_of_a_call_share_the_read_of_their_entries(monkeypatch, calls, size):
    """S35.10: the search for hits reads 128 entries, which is no whole number of calls."""
    reads, get_entries = [], MemoryQueueStorage.get_entries
    monkeypatch.setattr(
        MemoryQueueStorage,
        "get_entries",
        lambda storage, names: reads.append(names) or get_entries(storage, names),
    )

    embed_all([str(number) for number in range(600)], MemoryQueueStorage(), size=size, cache=True)

    assert len(reads) <= 3 * len(calls())
