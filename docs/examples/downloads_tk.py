"""A download manager in Tk, with the queue in a thread: ``python downloads_tk.py [URL ...]``."""

import sys
import tkinter as tk
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import ExitStack
from functools import partial
from tkinter import ttk

from downloads import AT_ONCE, COLUMNS, DATABASE, MOST_AT_ONCE, NO_GRACE, Downloads

from durable_queue import BlockingQueue, StorageError, stop_on_signals


class Window(tk.Tk):
    """The list of downloads. Only the main thread touches it."""

    def __init__(self, queue: BlockingQueue) -> None:
        super().__init__()
        self.queue, self.downloads = queue, Downloads(queue.asynchronous)
        self.running: Future[None] | None = None
        self.rows, self.raised = self.downloads.rows, 0
        self.withdraw()
        self.title("Downloads")
        self.protocol("WM_DELETE_WINDOW", self._close)
        # Tk sends this at a log-out from Windows, which may end the process as soon as the callback returns.
        self.protocol("WM_SAVE_YOURSELF", lambda: queue.close(grace=NO_GRACE))

        bar = ttk.Frame(self, padding=6)
        bar.pack(fill="x")
        self.address = ttk.Entry(bar)
        self.address.pack(side="left", fill="x", expand=True)
        ttk.Button(bar, text="Add", command=self._add).pack(side="left")
        for text, command in self.downloads.commands.items():
            ttk.Button(bar, text=text, command=partial(self._begin, command)).pack(side="left")
        for text, row_command in self.downloads.row_commands.items():
            ttk.Button(bar, text=text, command=partial(self._for_selection, row_command)).pack(side="left")
        ttk.Label(bar, text="At once:", padding=(6, 0)).pack(side="left")
        self.at_once = ttk.Spinbox(bar, from_=1, to=MOST_AT_ONCE, width=2, state="readonly")
        self.at_once.set(AT_ONCE)
        self.at_once["command"] = lambda: queue.set_max_concurrent_tasks(int(self.at_once.get()))
        self.at_once.pack(side="left")
        self.table = ttk.Treeview(self, columns=COLUMNS, show="headings")
        for column, width in zip(COLUMNS, (340, 120, 340), strict=True):
            self.table.heading(column, text=column, anchor="w")
            self.table.column(column, width=width)
        self.table.pack(fill="both", expand=True)
        self.notice = ttk.Label(self, padding=6, wraplength=780)
        self.notice.pack(fill="x")
        self._draw()

    def start(self, cleanup: ExitStack) -> None:
        """Open the file and run the downloads."""
        try:
            cleanup.enter_context(stop_on_signals(self.queue, grace=NO_GRACE))  # the first call opens it
        except StorageError as error:
            self.downloads.report(error)
            self.after(1000, self.start, cleanup)
        else:
            self.running = self.queue.begin(self.downloads.run(sys.argv[1:]))

    def _begin(self, command: Callable[..., Awaitable[None]], *arguments: str) -> None:
        if self.running:
            self.queue.begin(self.downloads.attempt(command(*arguments)))

    def _add(self) -> None:
        self._begin(self.downloads.add, self.address.get())
        self.address.selection_range(0, "end")

    def _for_selection(self, command: Callable[[str], Awaitable[None]]) -> None:
        for task_id in self.table.selection():
            self._begin(command, task_id)

    def _close(self) -> None:
        if self.running:
            self._begin(self.downloads.finish)
        else:
            self.quit()

    def _draw(self) -> None:
        self.after(50, self._draw)
        if self.queue.is_closed or (self.running and self.running.done()):
            self.quit()
        if self.raised != self.downloads.raised:
            self.raised = self.downloads.raised
            self.deiconify()
            self.lift()
        self.notice["text"] = self.downloads.notice
        rows = self.downloads.rows
        self.table.delete(*self.rows.keys() - rows.keys())
        for index, (task_id, texts) in enumerate(rows.items()):
            if task_id not in self.rows:
                self.table.insert("", index, id=task_id, values=texts)
            elif texts != self.rows[task_id]:
                self.table.item(task_id, values=texts)
        if list(rows) != list(self.rows):
            self.table.set_children("", *rows)
        self.rows = rows


def main() -> None:
    """Run until the window is closed."""
    queue = BlockingQueue(DATABASE, max_concurrent_tasks=AT_ONCE, standby=True)
    window = Window(queue)
    with ExitStack() as cleanup:
        cleanup.callback(queue.close, grace=NO_GRACE)
        window.start(cleanup)
        window.mainloop()
        if window.running and not queue.is_closed:
            window.running.result()  # an unexpected error is raised here


if __name__ == "__main__":
    main()
