"""The argument FILE: its database, the tasks that people name in it, and the commands that refer to them."""

from __future__ import annotations

import difflib
import os
import re
import unicodedata
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import TypeVar

from durable_queue import (
    CorruptRecordError,
    DurableQueue,
    QueueInUseError,
    StorageError,
    StoredTask,
    TaskStatus,
)
from durable_queue._command.operate.keys import GivenKeys
from durable_queue._command.operate.output import name_of, state_of, warn
from durable_queue._command.operate.shell_jobs import (
    current_group,
    database_of,
    given_name,
    is_job,
    jobs_file_of,
)
from durable_queue._command.terminal import can_be_pasted, command_line
from durable_queue._display import describe_time, quoted, short_id, visible
from durable_queue._finding import find_by_key
from durable_queue._ordering import order_key
from durable_queue.changes import Change
from durable_queue.storage import QueueStorage, TaskFilter
from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteQueueStorage

_T = TypeVar("_T")

PAGE = 200

MIN_SUFFIX = 4
"""The shortest end of an id that names a task; a shorter one could match by accident."""

_ESCAPE = re.compile(r"\\(?:[nrt]|x(?!00)[0-9a-f]{2}|u[02][0-9a-f]{3})")


class CommandError(Exception):
    """The command cannot be done. The arguments are the message, and lines to print below it."""


class _Rehearsal(ReadOnlySqliteStorage):
    """Lets a queue decide on changes, and refuses the first that it would store."""

    capabilities = ReadOnlySqliteStorage.capabilities
    would_change = False

    async def borrow_consumer(self) -> None:
        """Take no lock."""

    async def apply(self, changes: Sequence[Change]) -> None:
        self.would_change = True
        await super().apply(changes)


class QueueFile:
    """A queue's database, opened for reading.

    Attributes:
        path: FILE as it was given.
        keys: those that the command was given.
        database: the database that it stands for.
        group: for a jobs file the group of its run, which limits what is read; otherwise None.
        noun: ``job`` for a jobs file, otherwise ``task``.
        unreadable: the errors of the records that reads have left out.
        storage: the file itself; read tasks from `records`.
    """

    def __init__(self, path: Path, keys: GivenKeys) -> None:
        self.path = path
        self.keys = keys
        self.is_jobs_file = _is_jobs_file(path)
        self.database = database_of(path) if self.is_jobs_file else path
        self.noun = "job" if self.is_jobs_file else "task"
        self.group: str | None = None
        self.unreadable: set[str] = set()
        self.storage = ReadOnlySqliteStorage(self.database.absolute())
        self.queue = DurableQueue(self.storage)

    @property
    def records(self) -> QueueStorage:
        """The storage as `queue` reads it: decrypted, as far as the keys allow."""
        return self.queue._storage  # noqa: SLF001 - hidden from applications

    def require(self) -> None:
        """Raise CommandError unless the database exists."""
        if self.path.is_dir():
            raise CommandError(f"{self.path} is a folder; give a queue's database or a jobs file")
        if not self.database.exists():
            if not self.path.exists():
                raise CommandError(f"{self.path}: there is no such file")
            raise CommandError(
                f"{self.path} has no database {self.database}. If it ran with --db, give that file; otherwise run it:",
                command_line("run", _argument(self.path)),
            )

    async def open(self) -> None:
        """Open the storage; the caller closes it."""
        self.require()
        await self.storage.__aenter__()
        self.queue = await self.keys.queue_on(self.storage)
        if self.is_jobs_file and self.group is None:
            try:
                self.group = await current_group(self.queue, self.path)
            except CorruptRecordError as error:
                error.add_note(f"To see the other jobs, give {self.database} as FILE.")
                raise

    async def refresh(self) -> None:
        """Make the next reads show the present state, also of a file that is read from a copy."""
        if not self.storage.is_live:
            await self.storage.close()
            await self.open()

    async def change(self, work: Callable[[DurableQueue], Awaitable[_T]]) -> _T:
        """Return the result of work that may change tasks, and migrate the file only if it does; see `writing`."""
        if self.storage.is_outdated:
            async with _Rehearsal(self.storage.path) as rehearsal:
                try:
                    result = await work(await self.keys.queue_on(rehearsal))
                    if not rehearsal.would_change:
                        return result
                except StorageError:
                    if not rehearsal.would_change:
                        raise
        async with self.writing() as (queue, _):
            return await work(queue)

    @asynccontextmanager
    async def writing(
        self, *, to_reencrypt: bool = False
    ) -> AsyncIterator[tuple[DurableQueue, SqliteQueueStorage]]:
        """Open the file for changes; only `to_reencrypt` can a key come into use.

        Raises:
            QueueInUseError: that would migrate the file under a consumer of an older release.
        """
        if self.storage.is_outdated and await self.queue.consumer() is not None:
            raise QueueInUseError(
                f"{self.database}: a program with an older durable-queue works on the file and takes no requests, "
                "so nothing was changed; stop or upgrade it first"
            )
        if not self.database.exists():
            raise StorageError(f"{self.database} has been deleted", kind="missing")
        async with SqliteQueueStorage(self.storage.path, shared=None) as storage:
            if self.storage.is_outdated:
                warn(f"{self.database} now has the format of this release; upgrade the programs that open it")
            queue = await (self.keys.queue_to_reencrypt if to_reencrypt else self.keys.queue_on)(storage)
            try:
                yield queue, storage
            finally:
                await queue.close()

    async def page(
        self,
        statuses: Iterable[TaskStatus] = TaskStatus,
        *,
        type: str | None = None,
        held: bool = False,
        newest_first: bool = False,
        limit: int = PAGE,
        after: StoredTask | None = None,
    ) -> list[StoredTask]:
        """Return tasks in order. Unlike with `get_tasks`, a damaged record does not hide the others."""
        wanted = TaskFilter(frozenset(statuses), type, self.group, only_held=held)
        tasks = await self.records.get_matching(wanted, newest_first=newest_first, limit=limit, after=after)
        self.unreadable.update(map(str, await self.storage.take_unreadable()))
        return tasks

    async def walk(
        self, statuses: Iterable[TaskStatus] = TaskStatus, *, type: str | None = None, held: bool = False
    ) -> AsyncIterator[StoredTask]:
        """Yield tasks, oldest first, with one page of each status in memory."""
        pages = {one: page for one in statuses if (page := await self.page([one], type=type, held=held))}
        while pages:
            status = min(pages, key=lambda one: order_key(pages[one][0]))
            task = pages[status].pop(0)
            yield task
            pages[status] = pages[status] or await self.page([status], type=type, held=held, after=task)
            if not pages[status]:
                del pages[status]

    async def counts(self) -> dict[TaskStatus, int]:
        """Return how many tasks there are of each status."""
        return await self.queue.counts(group=self.group)

    async def select_group(self, group: str | None) -> None:
        """Limit reads to a group, if one is given; CommandError if it has no task."""
        if group is not None:
            self.group = group
            if not await self.page(limit=1):
                raise CommandError(f'{self.path} has no task in the group "{group}"')

    async def find(self, text: str) -> StoredTask:
        """Return the task with this id, name, end of an id or key; CommandError unless there is exactly one."""
        found = await self._matches(text)
        # A control character is printed as an escape, and so it is typed.
        if not found and _ESCAPE.search(text):
            found = await self._matches(
                _ESCAPE.sub(lambda one: one[0].encode().decode("unicode_escape"), text)
            )
        # The type and the id, as a task without a name is printed.
        if not found and (end := text.partition(" ")[2].strip()):
            found = [task for task in await self._matches(end) if name_of(task) == text]
        if not (found or self.is_jobs_file):
            found = [task for task in await find_by_key(self.queue, text) if self.group in (None, task.group)]
        if len(found) == 1:
            return found[0]
        if found:
            rows = [f"{task.id}  {state_of(task)}  {describe_time(task.created_at)}" for task in found]
            raise CommandError(f'"{text}" matches several tasks; give the id of one, such as:', *rows)
        newest = await self.page(newest_first=True)
        if await self.page(type=text, limit=1):
            raise CommandError(f'"{text}" is a task type; its tasks:', self.command("list", f"--type={text}"))
        close = difflib.get_close_matches(text, [given_name(one) or short_id(one.id) for one in newest], 1)
        hint = f"; did you mean {quoted(close[0])}?" if close else "."
        keys = "" if self.is_jobs_file else "TYPE:KEY, "
        raise CommandError(
            f'{self.path} has no {self.noun} "{text}"{hint} Give a name, {keys}or at least the last '
            f"{MIN_SUFFIX} characters of an id, as printed by:",
            self.command("list"),
        )

    async def _matches(self, text: str) -> list[StoredTask]:
        if task := await self.queue.get_task(text):
            return [task]
        composed = unicodedata.normalize("NFC", text)
        for name in dict.fromkeys([text, composed]):
            if named := await self.queue.get_tasks(name=name, group=self.group, newest_first=True, limit=10):
                return named
        # Jobs of release 0.1 have their name only in the payload.
        newest = await self.page(newest_first=True, limit=1)
        if newest and is_job(newest[0]):
            group = newest[0].group or ""
            if not all(task.name for task in await self.queue.get_tasks(group=group, limit=1)):
                run = await self.records.get_by_group(group)
                if named := [task for task in run if given_name(task) == composed]:
                    return named
        found = await self.queue.find_tasks(text) if len(text) >= MIN_SUFFIX else []
        return [task for task in found if self.group in (None, task.group)]

    async def names(self, ids: Collection[str]) -> dict[str, str]:
        """Return what to call each of these tasks; a deleted one has its short id."""
        tasks = await self.records.get_many(ids)
        return {one: name_of(tasks[one]) if one in tasks else visible(short_id(one)) for one in ids}

    def is_edited_since(self, instant: datetime) -> bool:
        """Return whether FILE is a jobs file that was modified after an instant."""
        return self.is_jobs_file and self.path.exists() and self.path.stat().st_mtime > instant.timestamp()

    def command(self, name: str, *words: str) -> str:
        """Return a command line for this file."""
        return command_line(name, _argument(self.path), *map(visible, words), *self._key_option)

    async def command_on(self, name: str, ids: Iterable[str], *options: str) -> str:
        """Return a command line for exactly these tasks: by name where that is unique, else by the whole id."""
        words = []
        for task_id in ids:
            task = await self.queue.get_task(task_id)
            given = (given_name(task) or "") if task else ""
            is_unique = can_be_pasted(given) and [one.id for one in await self._matches(given)] == [task_id]
            words.append(given if is_unique else task_id)
        if any(word.startswith("-") for word in words):
            return command_line(
                name, *options, *self._key_option, "--", _argument(self.path), *map(visible, words)
            )
        return self.command(name, *words, *options)

    @property
    def _key_option(self) -> list[str]:
        # A pipe cannot be read again.
        path = self.keys.path
        return ["--key-file", _argument(path)] if path and path.is_file() else []

    def run_command(self, task: StoredTask) -> str | None:
        """Return the command line that runs a job, or None for a task of a program."""
        if not is_job(task):
            return None
        if self.is_jobs_file:
            return command_line("run", _argument(self.path))
        jobs = jobs_file_of(task, self.database)
        if jobs == Path("-"):
            return command_line("run", "-", "--db", _argument(self.database))
        database = [] if database_of(jobs) == self.database else ["--db", _argument(self.database)]
        return command_line("run", _argument(jobs), *database)


def _argument(path: Path) -> str:
    return visible(f".{os.sep}{path}" if str(path).startswith("-") else str(path))


def _is_jobs_file(path: Path) -> bool:
    if path.suffix.lower() == ".toml":
        return True
    with suppress(OSError):
        if path.is_file() and database_of(path).exists():
            with path.open("rb") as file:
                return file.read(16) != b"SQLite format 3\0"
    return False
