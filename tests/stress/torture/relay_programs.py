"""Programs of quick tasks, and a side file that can end its process in any append.

Each handler writes "call NAME ATTEMPT KEY" to the file `calls`. The program adds "seen NAME" for each outcome that it
hears of, and the side file adds "append IS_FIRST ENDED FOLLOWER" for each whole entry.
"""

import asyncio
import os
import signal
from collections.abc import Callable
from contextlib import nullcontext
from datetime import timedelta
from pathlib import Path
from typing import Literal, NamedTuple

from durable_queue import DurableQueue, RetryPolicy, TaskCompleted, TaskContext, TaskStatus, run, task
from durable_queue._core.rules import relay_entries
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file.relay_log import FileRelayLog
from tests.helpers.relay import forced_relay
from tests.stress.torture.script import note

SIDE_FILE = "run.db-relay"

NAMES = [f"q{number}" for number in range(14)]

WITH_OWN_SYNC = {"once a", "once b", "by value"}
"""The calls that a power cut must not forget."""

_USED = 16 * 1024
"""No log of these programs has more bytes."""


def _begin(name: str) -> str:
    context = TaskContext.current()
    note(f"call\t{name}\t{context.attempt}\t{context.idempotency_key}")
    if name == "flaky" and context.attempt == 1:
        raise ValueError("told to fail")
    return name.upper()


@task
def quick(name: str) -> str:
    return _begin(name)


@task
async def quick_async(name: str) -> str:
    return _begin(name)


@task(rerun_interrupted=False)
def once(name: str) -> str:
    return _begin(name)


@task(cache_by=lambda name: name)
def by_value(name: str) -> str:
    return _begin(name)


@task
def parent(name: str, form: str) -> list[str]:
    _begin(name)
    return [(quick if form == "function" else quick_async).bind(one).output for one in NAMES]


@task(cache=True)
def cached(name: str) -> str:
    note(f"call\t{name}\t1\tnone")
    return name.upper()


@task(cache=True)
async def cached_async(name: str) -> str:
    note(f"call\t{name}\t1\tnone")
    return name.upper()


class Program(NamedTuple):
    """What a user's program does, the first time and after a crash alike.

    Attributes:
        work: "mixed" has calls with keys, priorities and groups, among some that end a relay. "children" has those of
            one parent. "cached" has cached calls under `run`. "unforced" is "mixed" with the relay as users have it.
        form: "function" or "coroutine".
    """

    work: str
    form: str

    @property
    def results(self) -> dict[str, object]:
        """The result of each task, by name."""
        if self.work == "children":
            return {"parent": [name.upper() for name in NAMES]} | {name: name.upper() for name in NAMES}
        names = NAMES if self.work == "cached" else (*NAMES, *WITH_OWN_SYNC, "flaky")
        return {name: name.upper() for name in names}

    def __call__(self, slots: int) -> object:
        # Without a timer, the same tasks make the same relays on any machine.
        with nullcontext() if self.work == "unforced" else forced_relay(seconds=None):
            return self._run_script(slots) if self.work == "cached" else asyncio.run(self._run_queue(slots))

    def _run_script(self, slots: int) -> list[str]:
        function = cached if self.form == "function" else cached_async
        return run(
            [function.bind(name) for name in NAMES],
            _storage(),
            max_concurrent_tasks=slots,
            progress=lambda counts: note(f"counted\t{counts[TaskStatus.COMPLETED]}"),
        )

    async def _run_queue(self, slots: int) -> None:
        async with _storage() as storage:
            queue, calls = _queue(storage, slots), self._calls()
            if not await queue.get_tasks(limit=1):
                await queue.enqueue_all(calls.values())
            names = {one.id: one.payload["name"] for one in await queue.get_tasks()}

            async def follow_events(events) -> None:
                async for event in events:
                    note(f"seen\t{names.get(event.task_id, event.task_id)}")

            async def wait_for(task_id: str) -> None:
                if (await queue.wait(task_id)).status is TaskStatus.COMPLETED:
                    note(f"seen\t{names[task_id]}")

            with queue.subscribe(TaskCompleted) as events:
                following = asyncio.create_task(follow_events(events))
                waiting = asyncio.gather(*map(wait_for, names))
                async with queue:
                    await waiting
                following.cancel()

    def _calls(self) -> dict[str, object]:
        if self.work == "children":
            return {"parent": parent.bind("parent", self.form)}
        function = quick if self.form == "function" else quick_async
        twice = RetryPolicy.fixed(max_attempts=2, delay=timedelta(0))
        after = {
            "q4": {"once a": once.bind("once a")},
            "q8": {"flaky": function.bind("flaky").options(retry_policy=twice)},
            "q9": {"by value": by_value.bind("by value"), "once b": once.bind("once b")},
        }
        calls = {}
        for number, name in enumerate(NAMES):
            key = {"deduplication_key": name} if number % 6 == 1 else {}
            calls[name] = function.bind(name).options(priority=int(number < 2), group=f"g{number % 3}", **key)
            calls |= after.get(name, {})
        return calls


def _storage() -> SqliteQueueStorage:
    # What is committed outlives the process in either mode; FULL would only add the disk's time to each write.
    return SqliteQueueStorage("run.db", synchronous="NORMAL")


def _queue(storage: SqliteQueueStorage, slots: int) -> DurableQueue:
    queue = DurableQueue(storage, max_concurrent_tasks=slots)
    for function in (quick, quick_async, once, by_value, parent):
        queue.register(function)
    return queue


def start_and_stop(slots: int) -> None:
    """Recover, and run no task."""

    async def recover() -> None:
        async with _storage() as storage:
            queue = _queue(storage, slots)
            await queue.start(paused=True)
            await queue.close()

    asyncio.run(recover())


def cancel(task_id: str, slots: int) -> None:
    """Cancel a task as a command does, which borrows the consumer lock."""

    async def command() -> None:
        async with _storage() as storage:
            queue = DurableQueue(storage)
            await queue.cancel(task_id)
            await queue.close()

    asyncio.run(command())


class AppendKill(NamedTuple):
    """When to end a process.

    Attributes:
        append: at which append to the side file, from 1.
        moment: where in it. "torn" leaves the first half of the new bytes.
    """

    append: int
    moment: Literal["before", "torn", "after"]

    def __str__(self) -> str:
        return f"append {self.append}:{self.moment}"


def with_watched_side_file(program: Callable[[int], object], kill: AppendKill | None, slots: int) -> object:
    """Run a program, and keep what the side file has after each append as "content N". The process stays patched."""
    entry_of, append = relay_entries.entry_of, FileRelayLog.append
    # Both are called under the relay's lock, one right after the other.
    pairs: list[str] = []

    def die_if(moment: str) -> None:
        if kill == (len(pairs), moment):
            os.kill(os.getpid(), signal.SIGKILL)

    def note_pair(ended, outcome, ready, *more):
        pairs.append(f"{ended.payload['name']}\t{ready.payload['name']}")
        return entry_of(ended, outcome, ready, *more)

    def append_or_die(log, entry, *, is_first):
        die_if("before")
        old = bytes(_USED) if log._memory is None else log._memory[:_USED]
        start = 0 if is_first else log._end
        assert append(log, entry, is_first=is_first)
        assert log._end < _USED
        if kill == (len(pairs), "torn"):
            middle = (start + log._end) // 2
            log._memory[middle:_USED] = old[middle:]
            die_if("torn")
        Path(f"content {len(pairs)}").write_bytes(log._memory[:_USED])
        note(f"append\t{int(is_first)}\t{pairs[-1]}")
        die_if("after")
        return True

    relay_entries.entry_of, FileRelayLog.append = note_pair, append_or_die
    return program(slots)
