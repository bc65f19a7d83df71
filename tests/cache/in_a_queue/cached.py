"""Cached functions, and a program that makes their calls in either of the two ways to a hit."""

import inspect
import os
from dataclasses import dataclass
from pathlib import Path

from durable_queue import TaskContext, task
from durable_queue.testing import run_until_idle
from tests.helpers.unseen import unseen


class _Record:
    """What the functions have done and are to do."""

    def __init__(self):
        self.calls = []
        self.action = None


record = _Record()
get_record = unseen(record)


@dataclass
class Folder:
    files: dict[str, list[Path]]


@task(cache=True)
def keys(of: dict[str, float]) -> str:
    record.calls.append("keys")
    return repr(of)


@task(cache=True)
def read(file: Path) -> str | None:
    record.calls.append(file.name)
    return file.read_text() if file.exists() else None


@task(cache=True)
def read_nested(folder: Folder, default: Path = Path("default")) -> str:
    record.calls.append("nested")
    return folder.files["all"][0].read_text() + default.read_text()


@task(cache=True)
def copy(source: Path, name: str) -> list[Path]:
    record.calls.append("copy")
    Path(name).write_text(source.read_text())
    return [Path(name)]


@task(cache=True)
def append(file: Path, returns: bool) -> Path | None:
    record.calls.append("append")
    file.write_text(file.read_text() + "+")
    return file if returns else None


@task(cache=True)
def path_of(name: str) -> Path:
    record.calls.append(name)
    return Path(name)


@task(cache=True)
async def act(label: object = None) -> object:
    record.calls.append(label)
    value = label if (action := get_record().action) is None else action(TaskContext.current())
    return await value if inspect.isawaitable(value) else value


@task
def write(name: str, text: str) -> str:
    Path(name).write_text(text)
    return text


ALL = [keys, read, read_nested, copy, append, path_of, act, write]


def put(name, text, *, modified=1):
    """Write a file with a time of its own, since two writes may fall into one tick of the disk's clock."""
    Path(name).write_text(text)
    os.utime(name, (modified, modified))
    return Path(name)


class Program:
    """A queue with one slot and these functions.

    Attributes:
        in_bulk: whether hits may share a write. A task with an expiry is always claimed, and looked up by its attempt.
    """

    def __init__(self, queue, *, in_bulk):
        self.queue = queue
        self.in_bulk = in_bulk

    async def enqueue(self, *calls):
        """Store calls in the paused queue, and return their ids."""
        await self.queue.pause()
        options = {} if self.in_bulk else {"expires_in": 10**6}
        return [await self.queue.enqueue(call, **options) for call in calls]

    async def finish(self, *ids):
        """Let the queue work, and return the records of some tasks."""
        await self.queue.resume()
        await run_until_idle(self.queue)
        return [await self.queue.get_task(task_id) for task_id in ids]

    async def run(self, *calls):
        return await self.finish(*await self.enqueue(*calls))

    async def answer(self, call):
        """Return the result of a call, and whether it was a hit."""
        before = len(record.calls)
        [done] = await self.run(call)
        result = await self.queue.result(done.id, timeout=0)
        assert done.skipped == (len(record.calls) == before)
        return result, "hit" if done.skipped else "called"
