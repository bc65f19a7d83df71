"""A note that is uploaded while you type: ``python notes.py URL``."""

import os
import sys
import tkinter as tk
from concurrent.futures import Future
from pathlib import Path
from urllib.request import Request, urlopen

from durable_queue import BlockingQueue, DurableQueue, RetryPolicy, TaskStatus, task

NOTE, DRAFT = Path("note.txt"), Path("note.new")
BUSY = {429, 500, 502, 503, 504}  # an error without a status is retried too
TWICE_A_MINUTE = RetryPolicy.fixed(max_attempts=10_000, delay=30)


@task(retry_policy=TWICE_A_MINUTE, retry_if=lambda error: getattr(error, "code", 503) in BUSY)
def upload(text: str) -> None:
    # The address is not an argument, so that a retry uses the address that the user has corrected.
    request = Request(sys.argv[1], text.encode(), {"Content-Type": "text/plain"}, method="PUT")
    urlopen(request, timeout=30).close()


async def save(queue: DurableQueue, text: str) -> None:
    # Await nothing before the enqueue, because closing the queue would cancel this coroutine there.
    with DRAFT.open("wb") as file:
        file.write(text.encode())
        file.flush()
        os.fsync(file.fileno())
    DRAFT.replace(NOTE)  # a crash leaves the old text or the new one, never a part
    # With several notes, give each its own key. Pass that key as `group` too, and filter by it in `describe`.
    await queue.enqueue(upload.bind(text), deduplication_key="note", replace=True, delay=3, max_delay=60)


async def describe(queue: DurableQueue) -> str:
    tasks = await queue.get_tasks(newest_first=True, limit=1)
    if not tasks or tasks[0].status == "completed":
        return "Uploaded" if tasks else ""
    why = await queue.explain(tasks[0].id)
    cause = why.cause or why  # it may wait behind an older upload
    failure = None if cause.status == "running" else cause.failure
    return f"{why.short}: {failure.error}" if failure else why.short


class Window(tk.Tk):
    def __init__(self, queue: BlockingQueue) -> None:
        super().__init__(className="Notes")
        self.queue, self.text, self.status = queue, tk.Text(self, wrap="word"), tk.Label(self)
        self.text.pack(fill="both", expand=True)
        self.status.pack()
        self.reading = queue.begin(describe(queue.asynchronous))
        self.saving: Future[None] | None = None
        if NOTE.exists():
            self.text.insert("1.0", text := NOTE.read_bytes().decode())
            last = queue.get_tasks(newest_first=True, limit=1)
            if not last or last[0].status == "failed" or last[0].payload != {"text": text}:
                self.edited()
        self.text.edit_modified(False)
        self.text.bind("<<Modified>>", lambda _: self.edited() if self.text.edit_modified() else None)
        self.protocol("WM_DELETE_WINDOW", lambda: self.after_idle(self.destroy))  # after the last edit
        self.refresh()

    def edited(self) -> None:
        self.text.edit_modified(False)
        self.saving = self.queue.begin(save(self.queue.asynchronous, self.text.get("1.0", "end-1c")))

    def refresh(self) -> None:
        self.after(200, self.refresh)
        if self.saving and self.saving.done() and self.saving.exception():
            self.status["text"] = f"Not saved: {self.saving.exception()}"
        elif self.reading.done():
            self.status["text"] = self.reading.result()
            self.reading = self.queue.begin(describe(self.queue.asynchronous))


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with BlockingQueue("notes.db", tasks=[upload], stop_grace=2, retention=7 * 86400) as queue:
        queue.purge(statuses={TaskStatus.FAILED}, older_than=7 * 86400)
        window = Window(queue)  # Tk aborts if the queue's thread collects the window, so keep a reference
        window.mainloop()


if __name__ == "__main__":
    main()
