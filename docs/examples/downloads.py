"""A download manager without its window; `downloads_qt.py` and `downloads_tk.py` add one each.

Closing the window gives the running downloads a minute. They are requeued at once if the user also closes the small
window that says so, or logs out. They go on after the computer has slept, if their connections have survived.
The log-out is tested only on Linux, with simulated messages from the window manager.
"""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from datetime import timedelta
from email.utils import formatdate
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

from durable_queue import (
    DurableQueue,
    DurableQueueError,
    QueueClosedError,
    QueueStorageFailure,
    RunState,
    StorageError,
    StoredTask,
    TaskCancelledError,
    TaskContext,
    task,
)

DATABASE = "downloads.db"
COLUMNS = ("Address", "Status", "Details")
AT_ONCE, MOST_AT_ONCE = 2, 8
GRACE = timedelta(minutes=1)
NO_GRACE = timedelta(0)
FINISHING = "Finishing... Close this window to interrupt the downloads."


@task
def show() -> None:
    """Stand for a message from a second instance to the first, which deletes the task before it is due.

    The first instance then raises its window, and the second exits. If the first is closing, the message stays, and
    the second takes over. The message is never run, because a paused or busy queue would not start it.
    """


def migrate(payload: dict[str, Any], _version: int) -> dict[str, Any]:
    """Convert a download of version 1, in which `url` was called `address`."""
    return {"url": payload["address"]}


def part_of(task_id: str) -> Path:
    """Return the file that holds an unfinished download."""
    return Path(f"{task_id[-6:]}-download.part")


@task(version=2, migrate=migrate)
def download(url: str) -> str:
    """Save a URL in the current folder and return the file's name. This runs in a thread, so it may block.

    After a pause, this is called again, and asks for the rest of its partial file. It fails if the file has changed
    on the server meanwhile. A retry then fetches the whole file.
    """
    context = TaskContext.current()
    part, request = part_of(context.task_id), Request(url)
    if part.exists():
        request.add_header("Range", f"bytes={part.stat().st_size}-")
        request.add_header("If-Unmodified-Since", formatdate(part.stat().st_mtime, usegmt=True))
    try:
        # A server that ignores the range sends the whole file, with status 200.
        with (
            urlopen(request, timeout=30) as response,
            part.open("ab" if response.status == 206 else "wb") as file,
        ):
            rest = int(response.headers.get("Content-Length", 0))
            size = rest and file.tell() + rest
            while chunk := response.read1(65536):
                context.raise_if_cancelled()
                file.write(chunk)
                context.report_progress(min(1, file.tell() / size) if size else 0)
            if file.tell() < size:
                raise ConnectionError("the server closed the connection early")
    except TaskCancelledError:
        raise  # keep the part for the next attempt
    except Exception:
        part.unlink(missing_ok=True)
        raise
    return part.replace(f"{context.task_id[-6:]}-{Path(urlsplit(url).path).name}").name


def status_of(task: StoredTask) -> str:
    """Return the word for the column "Status". A held task keeps its status, so look at `hold_reason` too."""
    if task.hold_reason == "requested" and not task.status.is_terminal:
        return "pausing" if task.status == "running" else "paused"
    return str(task.status)


class Downloads:
    """What a window shows and does. The coroutines run in the queue's loop; any thread may read the attributes.

    Attributes:
        rows: the texts of the columns by task id, newest first below those moved up; replaced, never changed in place.
        notice: the text of the status line.
        raised: how often the window was asked to come to the front; it stays hidden while this is 0.
    """

    def __init__(self, queue: DurableQueue) -> None:
        self.rows: dict[str, tuple[str, str, str]] = {}
        self.notice = ""
        self.raised = 0
        self.is_finishing = False
        self.queue = queue
        self.commands = {"Pause queue": self.pause_queue, "Resume queue": self.resume_queue}
        self.row_commands = {
            "Move up": self.move_up,
            "Pause": self.pause,
            "Resume": self.resume,
            "Cancel": self.cancel,
            "Retry": self.retry,
            "Why not?": self.explain,
        }
        self._is_failing = False
        queue.register(download)
        queue.register(show)

    async def run(self, urls: list[str]) -> None:
        """Add the URLs, then return when the queue is closed or another instance has shown its window.

        This subscribes first, and reads the whole list after each burst of events. The list therefore stays correct
        if events are missed, or if another process adds tasks.

        The list is shown before the start. After a crash, `start` has to write, so it fails on a full disk. Even
        opening the database can fail then, because SQLite needs 32 KiB for a file beside it.
        """
        with suppress(QueueClosedError), self.queue.subscribe() as events:
            while True:
                try:
                    await self._refresh()
                    if not await self._start(urls):
                        return
                    break
                except StorageError as error:
                    self.report(error)
                    await asyncio.sleep(1)
            self.raised = self.raised or 1
            await self.attempt(self._refresh())
            async for event in events:
                *_, latest = event, *events.take()
                if isinstance(latest, QueueStorageFailure):
                    self.report(latest.error)
                else:
                    await self.attempt(self._refresh())
                await asyncio.sleep(0.1)  # one refresh for a burst of events

    async def _start(self, urls: list[str]) -> bool:
        queue = self.queue
        while urls:
            await self.add(urls[0])
            del urls[0]
        if queue.run_state is RunState.IDLE:
            await queue.start()
        if queue.run_state is RunState.STANDBY:
            message = await queue.enqueue(show.bind(), delay=timedelta(days=365))
            while queue.run_state is RunState.STANDBY:
                if await queue.get_task(message) is None:
                    return False  # the first instance has shown its window
                await asyncio.sleep(0.1)
        return True

    async def _read_rows(self) -> list[StoredTask]:
        tasks = await self.queue.get_tasks(type="download", newest_first=True, limit=100)
        tasks.sort(key=lambda task: 0 if task.status.is_terminal else -task.priority)
        # Unlike the arguments, the name has the same form in the tasks of every release.
        self.rows = {task.id: (task.name or task.id, status_of(task), self._details(task)) for task in tasks}
        return tasks

    async def _follow_hold(self) -> None:
        """Show a hold or a release. No event tells of those, or of the end of an interrupted attempt."""
        while True:
            tasks = await self._read_rows()
            if not any(task.held and task.status == "running" for task in tasks):
                return
            await asyncio.sleep(0.1)

    async def _refresh(self) -> None:
        queue = self.queue
        await self._read_rows()
        if queue.run_state in (RunState.RUNNING, RunState.PAUSED):
            if self._is_failing:
                self._is_failing, self.notice = False, ""
            for message in await queue.get_tasks(type="show"):
                self.raised += 1
                if message.status != "cancelled":
                    await queue.cancel(message.id)
                await queue.delete(message.id)

    def _details(self, task: StoredTask) -> str:
        if task.status == "failed" and task.last_failure:
            return task.last_failure.error
        progress = self.queue.progress_of(task.id) if task.status == "running" else None
        return task.result or (f"{progress.fraction:.0%}" if progress else "")

    def report(self, error: BaseException) -> None:
        """Show a failure of the storage until it is over."""
        is_full = isinstance(error, StorageError) and error.kind == "full"
        self.notice = f"{'The disk is full' if is_full else error}. Trying again..."
        self._is_failing, self.raised = True, self.raised or 1

    async def attempt(self, command: Awaitable[None]) -> None:
        """Await a command, and show its error in the status line."""
        try:
            await command
        except (DurableQueueError, ValueError) as error:
            self.notice = str(error)

    async def add(self, url: str) -> None:
        """Store a download, unless the same one is unfinished."""
        if url := url.strip():
            key = sha256(url.encode()).hexdigest()  # a URL can be longer than a key
            # Unlike `key`, this lets the user download a URL again once it has finished.
            await self.queue.enqueue(download.bind(url), name=url, deduplication_key=key)

    async def pause_queue(self) -> None:
        """Start no more downloads; running ones go on."""
        await self.queue.pause()
        self.notice = "Paused."

    async def resume_queue(self) -> None:
        """Start downloads again."""
        await self.queue.resume()
        self.notice = ""

    async def move_up(self, task_id: str) -> None:
        """Let a download start before all the others that wait."""
        highest = max(task.priority for task in await self._read_rows())
        await self.queue.reschedule(task_id, priority=highest + 1)
        self.notice = ""
        await self._read_rows()

    async def pause(self, task_id: str) -> None:
        """Stop one download until it is resumed, also across a restart."""
        await self.queue.hold(task_id, interrupt=True)
        self.notice = ""
        await self._follow_hold()

    async def resume(self, task_id: str) -> None:
        """Let a paused download go on."""
        await self.queue.release(task_id)
        self.notice = ""
        await self._follow_hold()

    async def cancel(self, task_id: str) -> None:
        """Cancel a download, running or not, and delete what it has fetched."""
        self.notice = "" if await self.queue.cancel(task_id) else "It has ended already."
        await self.queue.wait(task_id)  # until the handler has closed the file
        part_of(task_id).unlink(missing_ok=True)

    async def retry(self, task_id: str) -> None:
        """Start a failed or cancelled download again, even if it was paused."""
        await self.queue.retry(task_id)
        await self.resume(task_id)

    async def explain(self, task_id: str) -> None:
        """Show why a download does not run."""
        self.notice = str(await self.queue.explain(task_id))

    async def finish(self, grace: timedelta = GRACE) -> None:
        """Close the queue after the running downloads; a second call requeues them."""
        grace = NO_GRACE if self.is_finishing else grace
        self.is_finishing, self.notice = True, FINISHING
        await self.queue.stop(grace=grace)
        await self.queue.close(grace=NO_GRACE)
