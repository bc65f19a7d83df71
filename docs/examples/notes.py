"""A note that is uploaded while you type: ``python notes.py URL``."""

import os
import sys
import tkinter as tk
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from urllib.request import Request, urlopen

from durable_queue import BlockingQueue, RetryPolicy, TaskStatus, task

NOTE, DRAFT = Path("note.txt"), Path("note.new")
BUSY = {429, 500, 502, 503, 504}  # an error without a status is retried too
TWICE_A_MINUTE = RetryPolicy.fixed(max_attempts=10_000, delay=30)


@task(retry_policy=TWICE_A_MINUTE, retry_if=lambda error: getattr(error, "code", 503) in BUSY)
def upload(text: str) -> None:
    # The address is not an argument, so that a retry uses the address that the user has corrected.
    request = Request(sys.argv[1], text.encode(), {"Content-Type": "text/plain"}, method="PUT")
    urlopen(request, timeout=30).close()


def save(queue: BlockingQueue, text: str) -> None:
    with DRAFT.open("wb") as file:
        file.write(text.encode())
        file.flush()
        os.fsync(file.fileno())
    DRAFT.replace(NOTE)  # a crash leaves the old text or the new one, never a part
    # With several notes, give each its own key. Pass that key as `group` too, and filter by it in `describe`.
    queue.enqueue(upload.bind(text), deduplication_key="note", replace=True, delay=3, max_delay=60)


def describe(queue: BlockingQueue) -> str:
    tasks = queue.get_tasks(newest_first=True, limit=1)
    if not tasks or tasks[0].status == "completed":
        return "Uploaded" if tasks else ""
    why = queue.explain(tasks[0].id)
    cause = why.cause or why  # it may wait behind an older upload
    failure = None if cause.status == "running" else cause.failure
    return f"{why.short}: {failure.error}" if failure else why.short


class Window(tk.Tk):
    def __init__(self, queue: BlockingQueue, helper: ThreadPoolExecutor) -> None:
        super().__init__(className="Notes")
        self.queue, self.helper = queue, helper
        self.text, self.status = tk.Text(self, wrap="word"), tk.Label(self)
        self.text.pack(fill="both", expand=True)
        self.status.pack()
        self.reading = helper.submit(describe, queue)
        self.saving: Future[None] | None = None
        if NOTE.exists():
            self.text.insert("1.0", text := NOTE.read_bytes().decode())
            last = queue.get_tasks(newest_first=True, limit=1)
            if not last or last[0].status == "failed" or last[0].payload != {"text": text}:
                self.edited()
        self.text.edit_modified(False)
        self.text.bind("<<Modified>>", lambda _: self.edited() if self.text.edit_modified() else None)
        self.protocol("WM_DELETE_WINDOW", self.quit)  # `finish` still needs the text
        self.refresh()

    def edited(self) -> None:
        self.text.edit_modified(False)
        if self.saving:
            self.saving.cancel()  # skips an older text that still waits
        self.saving = self.helper.submit(save, self.queue, self.text.get("1.0", "end-1c"))

    def finish(self) -> None:
        if self.text.edit_modified():  # Tk has not yet reported the last edit
            self.edited()
        self.destroy()
        if self.saving:
            self.saving.result()  # raises if the text is not saved

    def refresh(self) -> None:
        self.after(200, self.refresh)
        if self.saving and self.saving.done() and self.saving.exception():
            self.status["text"] = f"Not saved: {self.saving.exception()}"
        elif self.reading.done():
            self.status["text"] = self.reading.result()
            self.reading = self.helper.submit(describe, self.queue)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with (
        BlockingQueue("notes.db", tasks=[upload], stop_grace=2, retention=7 * 86400) as queue,
        ThreadPoolExecutor(1) as helper,
    ):
        queue.purge(statuses={TaskStatus.FAILED}, older_than=7 * 86400)
        window = Window(queue, helper)  # Tk aborts if another thread collects the window, so keep a reference
        try:
            window.mainloop()
        finally:
            window.finish()


if __name__ == "__main__":
    main()
