"""A note that is uploaded while you type: ``python notes.py URL``."""

# ruff: noqa: ASYNC230, ASYNC240, D101, D102, D103
import os
import sys
import tkinter as tk
from concurrent.futures import Future
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from durable_queue import BlockingQueue, DurableQueue, RetryPolicy, TaskStatus, task
from durable_queue_sqlite import SqliteQueueStorage

NOTE, DRAFT = Path("note.txt"), Path("note.new")
URL = sys.argv[1] if len(sys.argv) == 2 else sys.exit(__doc__)


@task(
    retry_policy=RetryPolicy.fixed(max_attempts=10_000, delay=30),
    retry_if=lambda error: not isinstance(error, HTTPError) or error.code in (429, 502, 503, 504),
)
def upload(text: str) -> None:
    urlopen(Request(URL, text.encode(), {"Content-Type": "text/plain"}, method="PUT"), timeout=30).close()


async def save(queue: DurableQueue, text: str) -> None:
    # No await before the enqueue, so that the edits keep their order.
    with DRAFT.open("wb") as file:
        file.write(text.encode())
        file.flush()
        os.fsync(file.fileno())
    DRAFT.replace(NOTE)  # a crash leaves the old text or the new one, never a part
    await queue.enqueue(upload.bind(text), deduplication_key="note", replace=True, delay=3, max_delay=60)


async def describe(queue: DurableQueue) -> str:
    tasks = await queue.get_tasks(newest_first=True, limit=2)  # the newest may wait behind the other
    if not tasks or tasks[0].status is TaskStatus.COMPLETED:
        return "Uploaded" if tasks else ""
    if tasks[0].status is TaskStatus.FAILED and tasks[0].last_failure:
        return f"Failed: {tasks[0].last_failure.error}"
    errors = [one.last_failure.error for one in tasks if one.last_failure and not one.status.is_terminal]
    return f"Pending, will try again: {errors[0]}" if errors else "Pending"


class Window(tk.Tk):
    def __init__(self, queue: BlockingQueue) -> None:
        super().__init__(className="Notes")
        self.queue = queue
        self.saving: Future[None] | None = None
        self.reading = queue.begin(describe(queue.asynchronous))
        self.text, self.status = tk.Text(self, wrap="word", height=12), tk.Label(self, wraplength=500)
        self.text.pack(fill="both", expand=True)
        tk.Button(self, text="Upload again", command=self.save).pack(side="right")
        self.status.pack(side="left")
        if NOTE.exists():
            self.text.insert("1.0", text := NOTE.read_bytes().decode())
            newest = queue.get_tasks(newest_first=True, limit=1)
            if not newest or newest[0].payload != {"text": text}:
                self.save()  # a crash may have come between the file and the queue
        self.text.edit_modified(False)
        self.text.bind("<<Modified>>", lambda _: self.save() if self.text.edit_modified() else None)
        # The <<Modified>> of the last key may still be on its way.
        self.protocol("WM_DELETE_WINDOW", lambda: self.after_idle(self.destroy))
        self.refresh()

    def save(self) -> None:
        self.text.edit_modified(False)
        self.saving = self.queue.begin(save(self.queue.asynchronous, self.text.get("1.0", "end-1c")))

    def refresh(self) -> None:
        self.after(200, self.refresh)
        if self.saving and self.saving.done() and self.saving.exception():
            self.status["text"] = f"Not saved: {self.saving.exception()}"
        elif self.reading.done():
            done, self.reading = self.reading, self.queue.begin(describe(self.queue.asynchronous))
            self.status["text"] = done.result()


def main() -> None:
    with BlockingQueue(SqliteQueueStorage("notes.db"), tasks=[upload], stop_grace=2) as queue:
        queue.purge(statuses={TaskStatus.COMPLETED, TaskStatus.FAILED}, older_than=7 * 86400)
        window = Window(queue)  # Tk aborts if the queue's thread collects the window, so keep a reference
        window.mainloop()


if __name__ == "__main__":
    main()
