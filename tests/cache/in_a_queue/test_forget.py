"""`forget` removes the cached results of single calls."""

import asyncio
import itertools
from pathlib import Path

import pytest

from durable_queue import (
    EncryptionError,
    StorageError,
    TaskStateError,
    TaskStatus,
    UnknownTaskTypeError,
    batched,
    task,
)
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.testing import run_until_idle
from tests.core.engine.common import HOUR, atomic_only
from tests.core.engine.functions.samples import calls
from tests.encryption.support import both, old
from tests.helpers.settling import settle
from tests.helpers.waiting import eventually
from tests.sqlite.support import execute

BY_VALUE = {"cache_by": lambda text: text}
KINDS = pytest.mark.parametrize(
    "kind", [{"cache": True}, {"cache": "arguments"}, BY_VALUE], ids=["code", "arguments", "value"]
)


def asker(may_return=None, **options):
    """Return a function of the type `ask`, whose result tells which of all calls has made it."""

    @task(type="ask", **options)
    async def ask(text: str, model: str = "small") -> str:
        calls.append(text)
        answer = f"{text} {len(calls)}"
        if may_return is not None:
            await may_return.wait()
        return answer

    return ask


@task
async def same(text: str) -> str:
    return text


async def answers(queue, *made):
    ids = await queue.enqueue_all(made)
    await run_until_idle(queue)
    return [await queue.result(one) for one in ids]


@pytest.fixture
def ask_once(make_queue):
    async def ask_once(function, **options):
        """Return the answer for "a" from a new queue."""
        async with make_queue(tasks=[function], **options) as queue:
            return (await answers(queue, function.bind("a")))[0]

    return ask_once


@atomic_only
@KINDS
@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
async def test_the_next_equal_call_runs_and_is_cached_again(make_queue, kind, keys):
    """S29.24."""
    ask = asker(**kind)
    async with make_queue(tasks=[ask], encryption=keys) as queue:
        await answers(queue, ask.bind("a"), ask.bind("b"))
        before = await queue.get_tasks()

        assert await queue.forget([ask.bind(text="a"), ask.bind("mistyped")]) == 1
        assert await queue.forget(ask.bind("a")) == 0
        await run_until_idle(queue)
        assert (await queue.get_tasks(), calls) == (before, ["a", "b"])
        assert await answers(queue, ask.bind("a"), ask.bind("b"), ask.bind("a")) == ["a 3", "b 2", "a 3"]


@atomic_only
async def test_the_retry_of_a_completed_task_names_forget_and_that_advice_works(make_queue):
    """S29.24."""
    ask = asker(cache="arguments")
    async with make_queue(tasks=[ask]) as queue:
        cached = await queue.enqueue(ask.bind("a"))
        await run_until_idle(queue)
        with pytest.raises(TaskStateError, match="If its function is cached, first pass its call to forget"):
            await queue.retry(cached, fresh=True)

        await queue.forget(ask.bind("a"))
        assert await answers(queue, ask.bind("a")) == ["a 2"]


@atomic_only
async def test_the_results_of_other_versions_go_too(make_queue, ask_once):
    """S29.24: an edit that is undone does not bring the bad result back."""
    first, second = asker(cache="arguments"), asker(cache="arguments", version=2)
    assert [await ask_once(one) for one in (first, second, first)] == ["a 1", "a 2", "a 1"]
    assert await make_queue(tasks=[second]).forget(second.bind("a")) == 1
    assert await ask_once(first) == "a 3"


@atomic_only
async def test_the_value_identifies_a_call_with_cache_by(make_queue):
    """S29.24."""
    ask = asker(cache_by=lambda text: text.lower() or None)
    async with make_queue(tasks=[ask]) as queue:
        await answers(queue, ask.bind("a"), ask.bind(""))
        assert await queue.forget(ask.bind("")) == 0
        assert await queue.forget(ask.bind("A", "large")) == 1
        assert await answers(queue, ask.bind("a")) == ["a 3"]


@atomic_only
@pytest.mark.parametrize("has_hit", [False, True])
@pytest.mark.parametrize(
    ("earlier", "later", "keys"),
    [
        (BY_VALUE, {"version": 3, "migrate": lambda payload, version: payload}, (None, None)),
        ({"cache": "arguments"}, {}, (None, None)),
        (BY_VALUE, {}, (old, both)),
    ],
    ids=["earlier version", "by arguments", "older key"],
)
async def test_every_entry_goes_that_cache_by_would_find(make_queue, ask_once, earlier, later, keys, has_hit):
    """S29.24: a hit may have copied the result to a second entry."""
    await ask_once(asker(**earlier), encryption=keys[0])
    ask = asker(**BY_VALUE, **later)
    if has_hit:
        assert await ask_once(ask, encryption=keys[1]) == "a 1"

    queue = make_queue(tasks=[ask], encryption=keys[1])
    assert [await queue.forget(ask.bind("a")) for _ in range(2)] == [1, 0]
    assert [await ask_once(ask, encryption=keys[1]) for _ in range(2)] == ["a 2", "a 2"]


@atomic_only
async def test_it_mends_a_result_of_cache_by_that_does_not_fit(make_queue, ask_once):
    """S29.24."""
    await ask_once(asker(**BY_VALUE))

    @task(type="ask", **BY_VALUE)
    async def ask(text: str) -> list[int]:
        return [len(text)]

    async with make_queue(tasks=[ask]) as queue:
        failed = await queue.wait(await queue.enqueue(ask.bind("a")))
        assert "pass it to forget" in failed.last_failure.error
        await queue.forget(ask.bind("a"))
        assert await queue.result(await queue.retry(failed.id)) == [1]


@atomic_only
@pytest.mark.parametrize("kind", [{"cache": True}, {"cache_by": lambda texts: texts}], ids=["code", "value"])
async def test_one_item_of_a_batched_function(make_queue, kind):
    """S29.24."""

    @task(**kind)
    @batched(10)
    async def shout(texts: list[str]) -> list[str]:
        calls.append(texts)
        return [text.upper() for text in texts]

    async with make_queue(tasks=[shout]) as queue:
        await answers(queue, *map(shout.bind, "abc"))
        assert await queue.forget(shout.bind("b")) == 1
        assert await answers(queue, *map(shout.bind, "abc")) == ["A", "B", "C"]
    assert calls == [["a", "b", "c"], ["b"]]


@atomic_only
async def test_cached_calls_around_a_forgotten_one_follow_its_new_result(make_queue):
    """S29.24: a parent has no entry, and the entry of a call that has taken an output is named by the value."""
    ask = asker(cache="arguments")

    @task(cache="arguments")
    async def parent() -> str:
        return ask.bind(ask.bind("a").output).output

    async with make_queue(tasks=[parent, ask]) as queue:
        assert await answers(queue, parent.bind()) == ["a 1 2"]
        assert await queue.forget(parent.bind()) == 0
        assert await queue.forget(ask.bind("a 1")) == 1
        assert await answers(queue, parent.bind()) == ["a 1 3"]
        assert await queue.forget(ask.bind("a")) == 1
        assert await answers(queue, parent.bind()) == ["a 4 5"]


@atomic_only
async def test_a_relative_path_counts_also_as_a_default(make_queue, tmp_path, monkeypatch):
    """S29.24."""

    @task(cache=True)
    async def name_of(file: Path = Path("default.txt")) -> str:
        return file.name

    made = [name_of.bind(), name_of.bind(Path("given.txt")), name_of.bind(tmp_path / "absolute.txt")]
    monkeypatch.chdir(tmp_path)
    async with make_queue(tasks=[name_of]) as queue:
        await answers(queue, *made)
        monkeypatch.chdir(tmp_path.parent)
        assert await queue.forget(made) == 1
        monkeypatch.chdir(tmp_path)
        assert await queue.forget(iter(made)) == 2


@atomic_only
async def test_a_refusal_removes_nothing(make_queue):
    """S29.24."""
    ask = asker(cache=True)
    async with make_queue(tasks=[ask, same], id_generator=map(str, itertools.count()).__next__) as queue:
        await answers(queue, ask.bind("a"))
        for wrong, error, words in [
            (same.bind("a"), ValueError, "'same' has neither cache nor cache_by"),
            (ask.bind(same.bind("a").output), ValueError, "bind their values"),
            (asker(cache=True).bind("a"), UnknownTaskTypeError, "ask"),
            (ask, TypeError, "increase its version="),
            ("0", TypeError, "not str"),
        ]:
            for given in wrong, [ask.bind("a"), wrong]:
                with pytest.raises(error, match=words):
                    await queue.forget(given)
        assert await queue.forget([]) == 0
        assert await queue.forget(ask.bind("a").output_or(None)) == 1
        assert await queue.enqueue(same.bind("a")) == "1"


@atomic_only
async def test_a_waiting_task_does_not_take_what_was_read_ahead(make_queue):
    """S29.24."""
    may_return = asyncio.Event()
    ask = asker(may_return, cache="arguments")
    may_return.set()
    async with make_queue(tasks=[ask]) as queue:
        await answers(queue, ask.bind("a"))
        may_return.clear()
        _, behind = await queue.enqueue_all([ask.bind("b"), ask.bind("a")])
        await eventually(lambda: "b" in calls)
        await queue.forget(ask.bind("a"))
        may_return.set()
        assert await queue.result(behind) == "a 3"


@atomic_only
@pytest.mark.parametrize("returns_during_the_write", [False, True])
async def test_a_running_call_stores_only_its_own_result(
    make_queue, ask_once, flaky, returns_during_the_write
):
    """S29.25: an equal call that has waited takes that result."""
    first, may_return = asker(cache="arguments"), asyncio.Event()
    await ask_once(first)
    ask = asker(may_return, cache="arguments", version=2)
    async with make_queue(tasks=[ask], storage=flaky, max_concurrent_tasks=2) as queue:
        ids = await queue.enqueue_all([ask.bind("a"), ask.bind("a")])
        await eventually(lambda: len(calls) == 2)
        write = flaky.gate("apply")
        forgetting = asyncio.create_task(queue.forget(ask.bind("a")))
        await write.reached()
        if returns_during_the_write:
            may_return.set()
            await settle()
        write.release()
        assert await forgetting == 1
        may_return.set()
        assert [await queue.result(one) for one in ids] == ["a 2", "a 2"]
    assert await ask_once(first) == "a 3"


@atomic_only
async def test_a_hit_that_is_under_way_does_not_bring_the_result_back(make_queue, ask_once, flaky):
    """S29.25: this hit would copy the result into the entry of `cache_by`."""
    await ask_once(asker(cache="arguments"))
    may_answer, get_entries, reads = asyncio.Event(), flaky.get_entries, []

    async def slow_first_find(names):
        if (found := await get_entries(names)) and not reads:
            reads.append(found)
            await may_answer.wait()
        return found

    flaky.get_entries = slow_first_find
    ask = asker(**BY_VALUE)
    async with make_queue(tasks=[ask], storage=flaky) as queue:
        under_way = await queue.enqueue(ask.bind("a"))
        await eventually(lambda: reads)
        assert await queue.forget(ask.bind("a")) == 1
        may_answer.set()
        assert await queue.result(under_way) == "a 1"
        assert await answers(queue, ask.bind("a"), ask.bind("a")) == ["a 2", "a 2"]


@atomic_only
@KINDS
async def test_calls_that_share_a_write_with_the_outcome(make_queue, flaky, kind):
    """S29.24: the first call sees the result, and the second does not."""
    may_return = asyncio.Event()
    ask = asker(may_return, **kind)
    async with make_queue(tasks=[ask, same], storage=flaky) as queue:
        running = await queue.enqueue(ask.bind("a"))
        await eventually(lambda: calls)
        write = flaky.gate("apply")
        earlier = asyncio.create_task(queue.enqueue(same.bind("a"), delay=HOUR))
        await write.reached()
        may_return.set()
        together = asyncio.gather(queue.forget(ask.bind("a")), queue.forget(ask.bind("a")), earlier)
        await settle()
        write.release()
        assert (await together)[:2] == [1, 0]
        assert (await queue.get_task(running)).status is TaskStatus.COMPLETED
        assert await answers(queue, ask.bind("a")) == ["a 2"]


@atomic_only
async def test_a_refused_call_in_the_same_write_does_not_undo_it(make_queue):
    """S29.24."""

    async def change_and_raise(tx):
        tx.remove("unknown")
        raise TaskStateError("refused")

    ask = asker(**BY_VALUE)
    async with make_queue(tasks=[ask]) as queue:
        await answers(queue, ask.bind("a"))
        together = [queue.forget(ask.bind("a")), engine_of(queue).writer.change(change_and_raise)]
        count, refusal = await asyncio.gather(*together, return_exceptions=True)
        assert (count, type(refusal)) == (1, TaskStateError)
        assert await answers(queue, ask.bind("a")) == ["a 2"]


@atomic_only
async def test_it_is_one_write_that_may_fail(make_queue, flaky):
    """S29.24."""
    ask = asker(**BY_VALUE)
    made = [ask.bind(str(number)) for number in range(70)]
    async with make_queue(tasks=[ask], storage=flaky) as queue:
        await answers(queue, *made)
        flaky.fail("apply", error=StorageError("the disk is full"))
        with pytest.raises(StorageError, match="full"):
            await queue.forget(made)
        writes = flaky.calls["apply"]
        assert await queue.forget(made) == 70
        assert flaky.calls["apply"] == writes + 1


@atomic_only
async def test_an_empty_entry_is_purged_by_its_own_age(make_queue, ask_once, clock):
    """S29.24: the entry under the older key does not outlast the empty one that hides it."""
    ask = asker(**BY_VALUE)
    await ask_once(ask, encryption=old)
    clock.advance(2 * HOUR)
    async with make_queue(tasks=[ask], encryption=both) as queue:
        await queue.forget(ask.bind("a"))
        for age in HOUR, 0:
            await queue.purge(older_than=age)
            assert await queue.forget(ask.bind("a")) == 0
        assert await answers(queue, ask.bind("a")) == ["a 2"]


@pytest.mark.medium
async def test_a_request_is_encrypted_and_needs_the_key(programs):
    """S19.3, S29.24."""
    ask = asker(cache=True)
    consumer, other = [await programs.open(tasks=[ask], encryption=old) for _ in range(2)]
    await consumer.start()
    await answers(consumer, ask.bind("a"))
    with pytest.raises(EncryptionError):
        await (await programs.open(tasks=[ask])).forget(ask.bind("a"))

    calling = await programs.post(other.forget(ask.bind("a")))
    [(body,)] = execute(programs.path, "SELECT body FROM consumer_requests")
    assert "names_by_call" not in body
    programs.clock.advance(1)
    assert await calling == 1
    assert await answers(consumer, ask.bind("a")) == ["a 2"]
