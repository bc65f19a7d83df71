"""When the call of a function with ``cache=True`` is skipped, and what is remembered of one that runs."""

# ruff: noqa: ASYNC240  # the files are tiny, and nothing else runs meanwhile

import asyncio
import json
import os
import re
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from durable_queue import RateLimit, StorageError, TaskCompleted, TaskStatus, task
from durable_queue._cache import folders, ready_hits, states
from durable_queue.storage import SaveEntry
from durable_queue.testing import FlakyStorage, advance, collect_events
from tests.cache.in_a_queue.cached import (
    ALL,
    Folder,
    Program,
    act,
    append,
    copy,
    keys,
    path_of,
    put,
    read,
    read_nested,
    record,
    write,
)
from tests.core.engine.common import HOUR, MINUTE, assert_task, atomic_only, memory_only, tries
from tests.helpers.platforms import needs_posix
from tests.helpers.settling import settle
from tests.helpers.unseen import unseen
from tests.helpers.waiting import eventually


class Watched(FlakyStorage):
    """Keeps the stored writes, and refuses those with a change for which `refuses` is true."""

    capabilities = FlakyStorage.capabilities

    def __init__(self, inner):
        super().__init__(inner)
        self.writes = []
        self.refuses = lambda change: False

    async def apply(self, changes):
        if any(map(self.refuses, changes)):
            raise StorageError("refused")
        await super().apply(changes)
        self.writes.append(changes)

    @property
    def entries(self):
        saved = [one.entry for changes in self.writes for one in changes if isinstance(one, SaveEntry)]
        return [entry for entry in saved if entry.name != folders.ENTRY]


def completed_by(*changes):
    tasks = [one.task for one in changes if hasattr(one, "task")]
    return [task.id for task in tasks if task.status is TaskStatus.COMPLETED]


@pytest.fixture
def watched(storage):
    return Watched(storage)


@pytest.fixture(params=["in bulk", "in the attempt"])
async def program(request, make_queue, watched, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    record.__init__()
    queue = make_queue(storage=watched, tasks=ALL)
    await queue.start()
    yield Program(queue, in_bulk=request.param == "in bulk")
    await queue.stop(grace=0)


# Hits


@atomic_only
async def test_a_hit_outlives_its_task_and_its_queue(program, make_queue):
    """S29.1, S29.8."""
    [first] = await program.run(path_of.bind("a"))
    await program.queue.delete(first.id)
    await program.queue.stop()

    async with make_queue(tasks=ALL) as queue:
        with collect_events(queue) as events:
            answer = await Program(queue, in_bulk=program.in_bulk).answer(path_of.bind("a"))

    assert answer == (Path("a"), "hit")
    assert [event.skipped for event in events if isinstance(event, TaskCompleted)] == [True]


@memory_only
async def test_hits_in_a_row_share_their_writes(program, watched):
    """S29.1: it also shows that the two programs of these tests take different ways."""
    calls = [act.bind(number) for number in range(140)]
    await program.run(*calls)
    watched.writes.clear()

    tasks = await program.run(*calls)

    assert [(task.result, task.skipped) for task in tasks] == [(number, True) for number in range(140)]
    sizes = [len(ids) for changes in watched.writes if (ids := completed_by(*changes))]
    assert sizes == ([128, 12] if program.in_bulk else [1] * 140)


@memory_only
async def test_a_call_is_looked_up_with_its_outputs_filled_in(program):
    """S29.1."""
    answers = [
        await program.answer(act.bind(write.bind(name, text).output))
        for name, text in (("a", "same"), ("b", "same"), ("a", "other"))
    ]

    assert answers == [("same", "called"), ("same", "hit"), ("other", "called")]


@memory_only
async def test_a_hit_lets_the_task_start_that_takes_its_output(program):
    """S29.1."""
    await program.run(act.bind("text"))

    [task] = await program.run(write.bind("a", act.bind("text").output))

    assert (task.result, record.calls) == ("text", ["text"])


@memory_only
async def test_hits_use_up_no_rate_limit(program, clock):
    """S29.1."""
    await program.run(*map(act.bind, "abc"))
    program.queue.register(act, rate_limit=RateLimit(1, per=HOUR), replace=True)

    tasks = await program.run(*map(act.bind, "abcde"))

    assert [task.status.value for task in tasks] == [*["completed"] * 4, "pending"]
    await advance(program.queue, clock, HOUR)
    assert record.calls == list("abcde")


@memory_only
async def test_a_held_or_cancelled_task_is_not_completed_by_its_entry(program):
    """S29.1."""
    await program.run(act.bind())
    ids = await program.enqueue(*[act.bind() for _ in range(4)])
    await program.queue.hold(ids[1])
    await program.queue.cancel(ids[2])

    tasks = await program.finish(*ids)

    assert [task.status.value for task in tasks] == ["completed", "pending", "cancelled", "completed"]
    await program.queue.release(ids[1])
    assert [task.skipped for task in await program.finish(ids[1])] == [True]


@memory_only
async def test_a_hit_leaves_an_expired_task_expired(program, clock):
    """S8.2, S29.1."""
    await program.run(act.bind())
    await program.enqueue(act.bind())
    late = await program.queue.enqueue(act.bind(), expires_in=MINUTE)
    clock.advance(HOUR)

    [task] = await program.finish(late)

    assert task.last_failure.kind == "expired"


# Arguments and files


@memory_only
async def test_arguments_are_compared_by_value_and_order(program):
    """S29.2."""
    values = [{"a": 1.0, "b": 2.0}, {"b": 2.0, "a": 1.0}, {"a": 1.0, "b": 3.0}]

    assert [await program.answer(keys.bind(one)) for one in values] == [(repr(v), "called") for v in values]
    assert [await program.answer(keys.bind(of=one)) for one in values] == [(repr(v), "hit") for v in values]


@memory_only
async def test_values_that_python_calls_equal_are_different_arguments(program):
    """S29.2."""
    tasks = await program.run(*map(act.bind, (1, 1.0, True)))

    assert [repr(task.result) for task in tasks] == ["1", "1.0", "True"]


@memory_only
async def test_each_working_directory_has_its_own_entries(program, tmp_path):
    """S29.2: the files have the same name, size and time."""
    answers = []
    for name in "abab":
        (tmp_path / name).mkdir(exist_ok=True)
        os.chdir(tmp_path / name)
        answers.append(await program.answer(read.bind(put("file", name))))

    assert answers == [("a", "called"), ("b", "called"), ("a", "hit"), ("b", "hit")]


@memory_only
async def test_an_earlier_task_may_change_the_working_directory(program, tmp_path):
    """S29.2."""
    Path("other").mkdir()
    put("other/file", "b")
    await program.run(read.bind(put("file", "a")))
    record.action = lambda _: os.chdir("other")

    tasks = await program.run(read.bind(Path("file")), act.bind(), read.bind(Path("file")))

    assert [task.result for task in tasks] == ["a", None, "b"]
    os.chdir(tmp_path)
    assert await program.answer(read.bind(Path("file"))) == ("a", "hit")


@needs_posix
@memory_only
@pytest.mark.parametrize(
    ("link", "target", "file"), [("link", "{}/file", "link"), ("link", "{}", "link/file")]
)
async def test_a_link_that_leads_elsewhere_is_a_change(program, link, target, file):
    """S29.2: the files have the same size and time."""
    for name in "ab":
        Path(name).mkdir()
        put(f"{name}/file", name)
        Path(link).unlink(missing_ok=True)
        Path(link).symlink_to(target.format(name))

        assert [await program.answer(read.bind(Path(file))) for _ in "12"] == [
            (name, "called"),
            (name, "hit"),
        ]


@atomic_only
async def test_a_changed_file_replaces_the_entry_of_its_call(program, watched):
    """S29.3, S29.8: it appears, gets another time, gets another size, and goes."""
    file = Path("file")
    for text, modified in (None, 0), ("a", 1), ("b", 2), ("cc", 2), (None, 0):
        put(file, text, modified=modified) if text else file.unlink(missing_ok=True)

        assert [await program.answer(read.bind(file)) for _ in "12"] == [(text, "called"), (text, "hit")]
    assert len({entry.name for entry in watched.entries}) == 1


@memory_only
@pytest.mark.parametrize(("changed", "result"), [("deep", "xb"), ("default", "ax")])
async def test_a_file_counts_deep_in_an_argument_and_as_a_default(program, changed, result):
    """S29.3."""
    call = read_nested.bind(Folder({"all": [put("deep", "a")]}))
    put("default", "b")
    assert [await program.answer(call) for _ in "12"] == [("ab", "called"), ("ab", "hit")]

    put(changed, "x", modified=2)

    assert await program.answer(call) == (result, "called")


@memory_only
@pytest.mark.parametrize("damage", [Path.unlink, lambda file: put(file, "b")], ids=["deleted", "edited"])
async def test_a_returned_file_is_made_again(program, damage):
    """S29.3."""
    call = copy.bind(put("source", "a"), "target")
    assert [(await program.answer(call))[1] for _ in "12"] == ["called", "hit"]

    damage(Path("target"))

    assert await program.answer(call) == ([Path("target")], "called")
    assert Path("target").read_text() == "a"


@memory_only
async def test_an_argument_that_is_returned_is_compared_with_its_state_after_the_call(program):
    """S29.3."""
    call = append.bind(put("file", "a"), returns=True)

    assert [(await program.answer(call))[1] for _ in "12"] == ["called", "hit"]


@memory_only
async def test_a_call_whose_argument_somebody_else_changes_is_not_cached(program, watched, caplog):
    """S29.6."""
    editor = partial(threading.Thread, target=put, args=["file", "longer"], name="durable_queue editor")
    record.action = lambda _: (thread := editor(), thread.start(), thread.join())[-1]
    for _ in "12":
        assert await program.answer(act.bind(put("file", "a"))) == (None, "called")

    assert watched.entries == []
    assert caplog.text.count("a file among its arguments changed") == 1


@memory_only
@pytest.mark.parametrize("writer", [write.bind("file", "new"), copy.bind(Path("source"), "file")], ids=repr)
async def test_a_file_is_compared_after_the_earlier_tasks_have_run(program, writer):
    """S29.1, S29.3."""
    put("source", "new")
    reader = read.bind(put("file", "old"))
    await program.run(reader)

    first, _, last = await program.run(reader, writer, reader)

    assert [(task.result, task.skipped) for task in (first, last)] == [("old", True), ("new", False)]


@memory_only
async def test_a_string_that_can_be_no_name_is_only_an_argument(program):
    """S29.27."""
    call = act.bind(["b.txt", "./", "no\0name.txt", "." * 5000, "x" * 300 + ".txt"])

    assert [(await program.answer(call))[1] for _ in "12"] == ["called", "hit"]


@memory_only
async def test_the_log_names_no_file(program, caplog):
    """S29.11: the name may come from the user's data."""
    record.action = lambda _: Path("Ada Lovelace").read_text()
    with caplog.at_level("DEBUG", "durable_queue"):
        for text in "old", "newer":
            put("Ada Lovelace", text)
            assert await program.answer(act.bind()) == (text, "called")

    assert "act runs again, because a file that it reads has changed" in caplog.text
    assert "Lovelace" not in caplog.text


@memory_only
async def test_the_look_for_file_names_does_not_change_the_order_of_starts(make_queue):
    started = []

    @task(cache=True)
    async def get(address: str) -> None:
        started.append(address)

    addresses = [f"a/{number}" for number in range(12)]
    queue = make_queue(tasks=[get], max_concurrent_tasks=4)
    await queue.enqueue_all([get.bind(address) for address in addresses])
    await queue.start()
    await queue.drain()
    assert started == addresses


# What is remembered


@atomic_only
async def test_an_entry_is_in_the_write_of_its_outcome(program, watched):
    """S29.7."""
    [task] = await program.run(act.bind())

    [changes] = [changes for changes in watched.writes if any(isinstance(one, SaveEntry) for one in changes)]
    assert completed_by(*changes) == [task.id]


def reasons_in(caplog):
    """Return the reasons that the log gives for storing no result."""
    return re.findall(r"is not cached, because (.+), so an equal call will run again", caplog.text)


ENDINGS = {
    "fails": lambda _: 1 / 0,
    "returns what cannot be stored": lambda _: object(),
    "returns an output": lambda _: [write.bind("a", "").output],
    "spawns": lambda context: context.spawn(write.bind("a", "")),
    "postpones": lambda context: context.postpone(HOUR),
    "hands off": lambda context: context.hand_off("job"),
}


@memory_only
@pytest.mark.parametrize("ending", ENDINGS)
async def test_only_a_plain_return_is_remembered(program, watched, caplog, ending):
    """S29.7."""
    record.action = ENDINGS[ending]
    [task] = await program.run(act.bind())
    if ending == "hands off":
        await program.queue.complete_hand_off(task.id, reference="job")
    record.action = None

    assert watched.entries == []
    assert await program.answer(act.bind()) == (None, "called")
    assert reasons_in(caplog) == ["the call has handed its work off"] * (ending == "hands off")


@memory_only
@pytest.mark.parametrize(
    ("cause", "status"), [("cancel", "cancelled"), ("hold", "pending"), ("timeout", "failed")]
)
async def test_what_a_function_returns_after_it_has_seen_a_request_is_not_remembered(
    program, watched, clock, caplog, cause, status
):
    """S29.7, S5.10: it may be a part of the result."""

    async def give_a_part(context):
        with suppress(asyncio.CancelledError):
            await context.wait_cancelled()
        return "part"

    program.queue.register(act, timeout=HOUR, replace=True)
    record.action = give_a_part
    task_id = await program.queue.enqueue(act.bind())
    await eventually(lambda: record.calls)

    if cause == "timeout":
        clock.advance(HOUR)
    else:
        await (
            program.queue.cancel(task_id)
            if cause == "cancel"
            else program.queue.hold(task_id, interrupt=True)
        )
    [task] = await program.finish(task_id)

    assert (task.status.value, task.result, watched.entries, reasons_in(caplog)) == (status, None, [], [])


@memory_only
@pytest.mark.parametrize("cause", ["cancel", "timeout"])
async def test_what_a_thread_returns_without_having_seen_the_request_is_remembered(make_queue, clock, cause):
    """S29.7: it has done all its work."""
    began, may_return = threading.Event(), threading.Event()
    outside = unseen((began, may_return))

    @task(cache="arguments", timeout=HOUR)
    def transcribe() -> str:
        began, may_return = outside()
        began.set()
        may_return.wait(60)
        return "whole"

    async with make_queue(tasks=[transcribe]) as queue:
        first = await queue.enqueue(transcribe.bind())
        await eventually(began.is_set)
        await settle()
        if cause == "timeout":
            clock.advance(HOUR)
        else:
            await queue.cancel(first)
        may_return.set()
        assert await queue.result(first) == "whole"

        again = await queue.wait(await queue.enqueue(transcribe.bind()))

    assert (again.skipped, again.result) == (True, "whole")


@memory_only
async def test_the_log_says_that_a_path_cannot_be_looked_at(program, watched, caplog):
    """S29.7."""
    await program.run(path_of.bind("no\0name"))

    assert watched.entries == []
    assert reasons_in(caplog) == ["it uses a path that cannot be compared"]


@atomic_only
async def test_a_result_from_the_steps_of_an_earlier_attempt_is_not_remembered(program, caplog):
    """S29.3, S29.7: a step may have read a file that has changed since."""

    async def in_steps(context):
        text = await context.step("read", Path("file").read_text)
        assert len(record.calls) > 1
        return text

    record.action = in_steps
    put("file", "old")
    [failed] = await program.run(act.bind())
    put("file", "new")
    assert reasons_in(caplog) == []
    await program.queue.retry(failed.id)

    assert [task.result for task in await program.finish(failed.id)] == ["old"]
    assert reasons_in(caplog) == ["the call has used the steps of an earlier attempt"]
    assert [await program.answer(act.bind()) for _ in "12"] == [("new", "called"), ("new", "hit")]


@atomic_only
async def test_a_hit_deletes_the_steps_of_an_earlier_attempt(program, storage, clock):
    """S29.1."""

    async def fail_after_a_step(context):
        await context.step("one", int)
        raise OSError

    program.queue.register(act, retry_policy=tries(2, HOUR), replace=True)
    record.action = fail_after_a_step
    [waiting] = await program.run(act.bind("a"))
    record.action = None
    await program.run(act.bind("a"))
    assert await storage.get_step_names(waiting) == ["one"]

    await advance(program.queue, clock, HOUR)

    assert_task(await program.queue.get_task(waiting.id), "completed", result="a", skipped=True)
    assert await storage.get_step_names(waiting) == []


# Faults


@pytest.mark.medium
@atomic_only
@pytest.mark.parametrize("after_commit", [False, True])
@pytest.mark.parametrize(("operation", "nth"), [("apply", 1), ("apply", 2), ("apply", 4), ("get_entries", 1)])
async def test_a_fault_of_the_storage_repeats_no_call_and_loses_no_entry(
    program, watched, clock, operation, nth, after_commit
):
    """S29.1, S29.7."""
    await program.run(act.bind("a"), act.bind("b"))
    ids = await program.enqueue(*map(act.bind, "abcde"))
    watched.fail(operation, nth=nth, after_commit=after_commit)
    await program.queue.resume()

    await eventually(lambda: clock.advance(MINUTE) or program.queue.get_task(ids[-1]), lambda t: t.result)

    assert [task.result for task in await program.finish(*ids)] == list("abcde")
    assert [task.skipped for task in await program.run(*map(act.bind, "abcde"))] == [True] * 5
    assert sorted(record.calls) == list("abcde")


@memory_only
@pytest.mark.parametrize("refused", ["b", "d"], ids=["a hit", "a miss"])
async def test_a_refused_outcome_holds_up_no_other_task(program, watched, make_queue, clock, refused):
    """S29.1, S29.7."""
    await program.run(*map(act.bind, "abc"))
    await program.queue.stop()
    program.queue = queue = make_queue(storage=watched, tasks=ALL, max_concurrent_tasks=2)
    await queue.start()
    ids = dict(zip("abcde", await program.enqueue(*map(act.bind, "abcde")), strict=True))
    watched.refuses = lambda change: completed_by(change) == [ids[refused]]
    await queue.resume()

    async def completed():
        clock.advance(MINUTE)
        return (await queue.counts())[TaskStatus.COMPLETED] - 3

    await eventually(completed, lambda count: count == 4)
    assert len(watched.entries) == (4 if refused == "d" else 5)
    watched.refuses = lambda change: False
    await eventually(completed, lambda count: count == 5)
    assert (sorted(record.calls), len(watched.entries)) == (list("abcde"), 5)


DAMAGES = [
    "",
    "[]",
    "{}",
    "[1]",
    '{"code": "1", "files": 1, "result_text": null, "result_facts": null}',
    {"returned_files": 1},
    {"returned_files": [[1, 2, 3, 4]]},
    {"returned_files": [["\0", "", 1, 1]]},
    {"digest": 1},
    {"inputs": 1},
    {"code": []},
    {"changed_paths": 1},
    {"result_text": "{"},
    {"result_text": "[1]"},
    {"result_text": 0},
    {"result_text": ""},
    {"result_facts": "{"},
    {"result_facts": "[1]"},
    {"result_facts": []},
    {"more": 1},
]


@pytest.mark.medium
@memory_only
@pytest.mark.parametrize("damage", DAMAGES, ids=repr)
async def test_a_damaged_entry_is_a_miss_and_is_replaced(program, watched, storage, damage):
    """S29.8."""
    await program.run(path_of.bind("a"))
    [entry] = watched.entries
    text = damage if isinstance(damage, str) else json.dumps([json.loads(entry.text)[0] | damage])
    await storage.apply([SaveEntry(entry._replace(text=text))])

    assert [await program.answer(path_of.bind("a")) for _ in "12"] == [
        (Path("a"), "called"),
        (Path("a"), "hit"),
    ]


@pytest.mark.parametrize("storage", ["thirteen"], indirect=True)
async def test_a_storage_without_entries_refuses_the_function(make_queue):
    """S29.9."""
    queue = make_queue()

    with pytest.raises(TypeError, match=r"'act' has cache=True.*Capability\.CACHE"):
        queue.register(act)

    queue.register(act, cache=False)


@memory_only
async def test_a_key_that_is_used_again_does_not_get_the_entry_of_its_last_task(program):
    """S29.2: the entries of waiting tasks are read ahead, and a key gives its id to the next task."""
    queue, may_end = program.queue, asyncio.Event()
    await program.run(act.bind("draft"))
    record.action = lambda _: may_end.wait()
    _, draft = await program.enqueue(act.bind("first"), act.bind("draft").options(key="document"))
    await queue.resume()
    await eventually(lambda: "first" in record.calls)
    await queue.cancel(draft)
    await queue.delete(draft)
    record.action = None

    [final] = await program.enqueue(act.bind("final").options(key="document"))
    may_end.set()

    assert [task.result for task in await program.finish(final)] == ["final"]


@memory_only
async def test_a_slow_disk_holds_up_no_write_for_long(program, monkeypatch):
    """S29.1: the task is still a hit once its file has answered."""
    await program.run(read.bind(put("a", "text")))
    is_asked, may_answer = threading.Event(), threading.Event()
    monkeypatch.setattr(ready_hits, "SLOW_DISK", 0.01)
    monkeypatch.setattr(states, "is_unchanged", lambda *_, **__: is_asked.set() or may_answer.wait())
    [task_id] = await program.enqueue(read.bind(Path("a")))
    await program.queue.resume()
    await eventually(is_asked.is_set)
    try:
        await asyncio.wait_for(program.queue.enqueue(act.bind("other")), 30)
    finally:
        may_answer.set()

    assert [task.skipped for task in await program.finish(task_id)] == [True]
