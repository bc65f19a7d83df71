"""A storage adapter that keeps all tasks in one JSON file, in three stages."""
# ruff: noqa: D102 - what each method must do is written at QueueStorage

import asyncio
import json
import os
import socket
import sys
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import BinaryIO, Self

from durable_queue import (
    QueueInUseError,
    QueueStorage,
    StoredTask,
    TaskAlreadyExistsError,
    TaskNotFoundError,
    TaskStatus,
)
from durable_queue.serialization import JsonText
from durable_queue.storage import (
    CacheEntry,
    Capability,
    Change,
    Delete,
    ForgetSteps,
    KeysInUse,
    StoredStep,
    WriteConflictError,
    check_limit,
    fold_changes,
    fold_entries,
)


@dataclass
class Contents:
    """What the file holds. The first stage uses only the tasks."""

    tasks: dict[str, StoredTask]
    steps: dict[str, dict[str, str]]  # the results of steps, by task id and name
    entries: dict[str, CacheEntry]

    @classmethod
    def decode(cls, data: bytes) -> Contents:
        tasks, steps, entries = json.loads(data) if data else ([], {}, [])
        return cls(
            {task.id: task for task in map(StoredTask.from_json, tasks)},
            steps,
            {name: CacheEntry(name, text, datetime.fromisoformat(at)) for name, text, at in entries},
        )

    def encode(self) -> bytes:
        entries = [(name, text, at.isoformat()) for name, text, at in self.entries.values()]
        return json.dumps([[task.to_json() for task in self.tasks.values()], self.steps, entries]).encode()

    def copy(self) -> Contents:
        steps = {task_id: dict(results) for task_id, results in self.steps.items()}
        return Contents(dict(self.tasks), steps, dict(self.entries))

    def put(self, task_id: str, task: StoredTask | None) -> None:
        """Store a record, or delete it with None."""
        if task is None:
            self.tasks.pop(task_id, None)
        else:
            self.tasks[task_id] = task
        if task is None or task.status is TaskStatus.COMPLETED:
            self.steps.pop(task_id, None)


class JsonFileStorage(QueueStorage):
    """Reads the file once, answers from memory, and writes the whole file again for every change."""

    capabilities = Capability.NONE

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = Path(path).resolve()
        self.identity = f"{socket.gethostname()} {self._path}"
        self._thread = ThreadPoolExecutor(max_workers=1)
        self._data = self._path.read_bytes() if self._path.exists() else b""
        self._contents = Contents.decode(self._data)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._in_thread(lambda: None)  # a write whose caller was cancelled may still be under way

    async def _in_thread[T](self, function: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, function)

    async def _read(self) -> Contents:
        return self._contents

    async def _write[T](self, change: Callable[[Contents], T]) -> T:
        return await self._in_thread(lambda: self._commit(change))

    def _commit[T](self, change: Callable[[Contents], T]) -> T:
        contents = self._contents.copy()
        answer = change(contents)
        data = contents.encode()
        _replace_file(self._path, data)
        self._data, self._contents = data, contents
        return answer

    async def save(self, task: StoredTask) -> None:
        def change(contents: Contents) -> None:
            if task.id in contents.tasks:
                raise TaskAlreadyExistsError(task.id)
            contents.put(task.id, task)

        await self._write(change)

    async def update(self, task: StoredTask) -> None:
        def change(contents: Contents) -> None:
            if task.id not in contents.tasks:
                raise TaskNotFoundError(task.id)
            contents.put(task.id, task)

        await self._write(change)

    async def delete(self, task_id: str) -> None:
        await self._write(lambda contents: contents.put(task_id, None))

    async def get(self, task_id: str) -> StoredTask | None:
        return (await self._read()).tasks.get(task_id)

    async def get_all(self) -> list[StoredTask]:
        return await self._select(lambda _: True)

    async def get_pending(self) -> list[StoredTask]:
        return await self.get_by_status(TaskStatus.PENDING)

    async def get_by_status(
        self, status: TaskStatus, *, limit: int | None = None, after: StoredTask | None = None
    ) -> list[StoredTask]:
        check_limit(limit)
        found = await self._select(lambda task: task.status is status)
        if after is not None:
            found = [task for task in found if _order(task) > _order(after)]
        return found[:limit]

    async def get_next_ready(self, now: datetime) -> StoredTask | None:
        due = [task for task in await self._claimable() if (task.next_attempt_at or now) <= now]
        return min(due, key=lambda task: (-task.priority, *_order(task)), default=None)

    async def get_next_wake_at(self) -> datetime | None:
        times = [task.next_attempt_at for task in await self._claimable() if task.next_attempt_at]
        return min(times, default=None)

    async def get_max_sequence(self) -> int:
        return max((task.sequence for task in (await self._read()).tasks.values()), default=0)

    async def find_active_by_deduplication_key(self, key: str) -> StoredTask | None:
        found = await self._select(lambda task: task.deduplication_key == key and not task.status.is_terminal)
        return found[0] if found else None

    async def get_waiting_dependents(self, task_id: str) -> list[StoredTask]:
        return await self._select(
            lambda task: task.status is TaskStatus.WAITING and task_id in task.depends_on
        )

    async def get_by_group(self, group: str, *, status: TaskStatus | None = None) -> list[StoredTask]:
        return await self._select(lambda task: task.group == group and status in (None, task.status))

    async def _select(self, matches: Callable[[StoredTask], bool]) -> list[StoredTask]:
        return sorted(filter(matches, (await self._read()).tasks.values()), key=_order)

    async def _claimable(self) -> list[StoredTask]:
        statuses = (TaskStatus.PENDING, TaskStatus.RETRY_SCHEDULED)
        return await self._select(lambda task: task.status in statuses and not task.held)


class AtomicJsonFileStorage(JsonFileStorage):
    """Writes the file once for a whole list of changes, and keeps steps and the cache."""

    capabilities = (
        Capability.ATOMIC | Capability.CHILDREN | Capability.METADATA | Capability.STEPS | Capability.CACHE
    )

    async def apply(self, changes: Sequence[Change]) -> None:
        def transaction(contents: Contents) -> None:
            if conflicts := set(_conflicts(changes, contents.tasks)):
                raise WriteConflictError(task_ids=conflicts)
            final = fold_changes(
                changes,
                is_stored=lambda task_id: task_id in contents.tasks,
                equals_stored=lambda task: contents.tasks[task.id] == task,
                keys=KeysInUse(),
            )
            for task_id, task in final.items():
                contents.put(task_id, task)
            for change in changes:
                if isinstance(change, Delete | ForgetSteps):
                    contents.steps.pop(change.task_id, None)
            contents.entries |= fold_entries(changes, keys=KeysInUse())

        await self._write(transaction)

    async def save_steps(self, steps: Sequence[StoredStep]) -> None:
        def change(contents: Contents) -> None:
            for step in steps:
                task = contents.tasks.get(step.task_id)
                if task and task.created_at == step.created_at and task.status is not TaskStatus.COMPLETED:
                    contents.steps.setdefault(task.id, {}).setdefault(step.name, step.result_text)

        await self._write(change)

    async def get_step(self, task: StoredTask, name: str) -> JsonText | None:
        text = (await self._steps_of(task)).get(name)
        return None if text is None else JsonText(text)

    async def get_step_names(self, task: StoredTask) -> list[str]:
        return list(await self._steps_of(task))

    async def _steps_of(self, task: StoredTask) -> dict[str, str]:
        contents = await self._read()
        stored = contents.tasks.get(task.id)
        return contents.steps.get(task.id, {}) if stored and stored.created_at == task.created_at else {}

    async def get_entries(self, names: Collection[str]) -> dict[str, CacheEntry]:
        entries = (await self._read()).entries
        return {name: entries[name] for name in names if name in entries}

    async def purge_entries(self, not_after: datetime, limit: int) -> int:
        def change(contents: Contents) -> int:
            old = [entry.name for entry in contents.entries.values() if entry.stored_at <= not_after][:limit]
            for name in old:
                del contents.entries[name]
            return len(old)

        check_limit(limit)
        return await self._write(change)

    async def list_entries(self, after: tuple[datetime, str], limit: int) -> list[tuple[datetime, str, int]]:
        rows = sorted(
            (one.stored_at, one.name, len(one.text)) for one in (await self._read()).entries.values()
        )
        return [row for row in rows if row[:2] > after][:limit]

    async def delete_entries(self, names: Collection[str]) -> None:
        def change(contents: Contents) -> None:
            for name in names:
                contents.entries.pop(name, None)

        await self._write(change)


class SharedJsonFileStorage(AtomicJsonFileStorage):
    """Lets several processes open the file, and only one of them run tasks."""

    capabilities = AtomicJsonFileStorage.capabilities | Capability.SHARED

    _consumer_lock: BinaryIO | None = None
    _is_new_consumer = False
    # None until another object writes. Then it has the ids of the waiting tasks that others have stored.
    _news: set[str] | None = None

    async def _read(self) -> Contents:
        def read() -> Contents:
            with self._lock_file():
                self._catch_up()
                return self._contents

        return await self._in_thread(read)

    def _commit[T](self, change: Callable[[Contents], T]) -> T:
        with self._lock_file():
            self._catch_up()
            return super()._commit(change)

    @contextmanager
    def _lock_file(self) -> Iterator[None]:
        while (lock := _try_lock(f"{self._path}.write")) is None:
            time.sleep(0.002)
        try:
            yield
        finally:
            _unlock(lock)

    def _catch_up(self) -> None:
        # A file that was there and is gone raises an error. It must not count as an empty store.
        data = self._path.read_bytes() if self._data or self._path.exists() else b""
        if data != self._data:
            known, contents = self._contents.tasks, Contents.decode(data)
            new = {task.id for task in _waiting(contents) if known.get(task.id) != task}
            self._data, self._contents, self._news = data, contents, new.union(self._news or ())

    async def changes_elsewhere(self) -> list[str] | None:
        def take() -> list[str] | None:
            news, self._news = self._news, None
            if self._is_new_consumer:
                news, self._is_new_consumer = {task.id for task in _waiting(self._contents)}, False
            return None if news is None else sorted(news)

        await self._read()
        return await self._in_thread(take)

    async def acquire_consumer(self) -> None:
        if (lock := _try_lock(f"{self._path}.consumer")) is None:
            raise QueueInUseError(f"another queue runs the tasks of {self._path}")
        self._consumer_lock, self._is_new_consumer = lock, True

    async def release_consumer(self) -> None:
        if self._consumer_lock is not None:
            _unlock(self._consumer_lock)
            self._consumer_lock = None

    async def close(self) -> None:
        self.notify_lock_lost()
        await super().close()
        await self.release_consumer()


def _order(task: StoredTask) -> tuple[datetime, int, str]:
    return (task.created_at, task.sequence, task.id)


def _waiting(contents: Contents) -> list[StoredTask]:
    return [task for task in contents.tasks.values() if task.status is TaskStatus.WAITING]


def _conflicts(changes: Sequence[Change], tasks: dict[str, StoredTask]) -> Iterator[str]:
    def holders(keys: Collection[str]) -> Iterator[tuple[str, str]]:
        for task in tasks.values():
            if (key := task.deduplication_key) is not None and key in keys and not task.status.is_terminal:
                yield key, task.id

    def dependents(ids: Collection[str]) -> list[str]:
        wanted = set(ids)
        return [task.id for task in tasks.values() if not wanted.isdisjoint(task.depends_on)]

    for change in changes:
        if change.preconditions is not None:
            yield from change.preconditions.find_conflicts(
                holders=holders,
                statuses=lambda ids: {task_id: tasks[task_id].status for task_id in ids if task_id in tasks},
                dependents=dependents,
            )


def _replace_file(path: Path, data: bytes) -> None:
    temporary = path.with_name(path.name + ".new")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    if os.name == "posix":  # the new name has to be on the disk too
        folder = os.open(path.parent, os.O_RDONLY)
        os.fsync(folder)
        os.close(folder)


def _try_lock(path: str) -> BinaryIO | None:
    """Return a locked file, or None if it is locked already. The system ends the lock with its process."""
    file = Path(path).open("ab")  # noqa: SIM115 - the caller closes it
    try:
        if sys.platform == "win32":
            import msvcrt  # noqa: PLC0415 - only Windows has it

            msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
        else:
            import fcntl  # noqa: PLC0415 - Windows lacks it

            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        file.close()
        if sys.platform != "win32" and not isinstance(error, BlockingIOError):
            raise
        return None
    return file


def _unlock(file: BinaryIO) -> None:
    if sys.platform != "win32":
        import fcntl  # noqa: PLC0415 - Windows lacks it

        fcntl.flock(file, fcntl.LOCK_UN)  # closing alone would leave the lock with a forked child
    file.close()
