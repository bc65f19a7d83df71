"""A download manager in Qt, with the queue in Qt's event loop: ``python downloads_qt.py [URL ...]``.

With qasync, an ``async`` task function may use widgets, but must not block. A plain function still runs in a thread.
Do not ignore the close event to keep the window open. That also cancels ``quit``, which Qt calls at a log-out.
"""

import asyncio
import gc
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

from downloads import AT_ONCE, COLUMNS, DATABASE, FINISHING, MOST_AT_ONCE, NO_GRACE, Downloads
from PySide6 import QtCore, QtWidgets
from qasync import QEventLoop  # type: ignore[import-untyped, unused-ignore]

from durable_queue import DurableQueue, StorageError, stop_on_signals
from durable_queue_sqlite import SqliteQueueStorage


class Window(QtWidgets.QWidget):
    """The list of downloads."""

    def __init__(self, downloads: Downloads) -> None:
        super().__init__()
        self.downloads, self.raised = downloads, 0
        self.items: dict[str, QtWidgets.QTreeWidgetItem] = {}
        self.calls: set[asyncio.Task[None]] = set()  # the loop keeps only weak references
        self.setWindowTitle("Downloads")
        self.resize(900, 320)

        self.address = QtWidgets.QLineEdit(placeholderText="Address")
        bar = QtWidgets.QToolBar()
        bar.addWidget(self.address)
        bar.addAction("Add", self._add)
        for text, command in downloads.commands.items():
            bar.addAction(text, partial(self._begin, command))
        for text, row_command in downloads.row_commands.items():
            bar.addAction(text, partial(self._for_selection, row_command))
        self.at_once = QtWidgets.QSpinBox(prefix="At once: ", minimum=1, maximum=MOST_AT_ONCE, value=AT_ONCE)
        self.at_once.valueChanged.connect(downloads.queue.set_max_concurrent_tasks)
        bar.addWidget(self.at_once)
        self.table = QtWidgets.QTreeWidget()
        self.table.setHeaderLabels(COLUMNS)
        self.table.setRootIsDecorated(False)
        self.table.setUniformRowHeights(True)
        self.table.setColumnWidth(0, 340)
        self.notice = QtWidgets.QLabel(wordWrap=True, textFormat=QtCore.Qt.TextFormat.PlainText)
        layout = QtWidgets.QVBoxLayout(self)
        for widget in (bar, self.table, self.notice):
            layout.addWidget(widget)
        self.finishing = QtWidgets.QLabel(FINISHING, margin=24)
        timer = QtCore.QTimer(self)
        timer.timeout.connect(self._draw)
        timer.start(50)

    def finish(self) -> None:
        """Close the queue, and show a small window if that takes a while."""
        if not self.downloads.is_finishing:
            QtCore.QTimer.singleShot(300, self.finishing.show)
        self._begin(self.downloads.finish)

    def _begin(self, command: Callable[..., Awaitable[None]], *arguments: str) -> None:
        call = asyncio.create_task(self.downloads.attempt(command(*arguments)))
        self.calls.add(call)
        call.add_done_callback(self.calls.remove)

    def _add(self) -> None:
        self._begin(self.downloads.add, self.address.text())
        self.address.selectAll()

    def _for_selection(self, command: Callable[[str], Awaitable[None]]) -> None:
        for task_id, item in self.items.items():
            if item.isSelected():
                self._begin(command, task_id)

    def _draw(self) -> None:
        if self.raised != self.downloads.raised:
            self.raised = self.downloads.raised
            self.showNormal()
            self.raise_()
            self.activateWindow()
        self.notice.setText(self.downloads.notice)
        rows = self.downloads.rows
        for task_id in self.items.keys() - rows.keys():
            self.table.takeTopLevelItem(self.table.indexOfTopLevelItem(self.items.pop(task_id)))
        for index, (task_id, texts) in enumerate(rows.items()):
            if task_id not in self.items:
                self.items[task_id] = QtWidgets.QTreeWidgetItem()
                self.table.insertTopLevelItem(index, self.items[task_id])
            elif (item := self.items[task_id]) is not self.table.topLevelItem(index):
                current = self.table.currentItem()
                self.table.takeTopLevelItem(self.table.indexOfTopLevelItem(item))
                self.table.insertTopLevelItem(index, item)
                if current is not None:
                    self.table.setCurrentItem(current)
            for column, text in enumerate(texts):
                self.items[task_id].setText(column, text)


async def run(storage: SqliteQueueStorage, downloads: Downloads) -> None:
    """Open the file, run the downloads, and close it."""
    queue = downloads.queue
    async with stop_on_signals(queue, grace=NO_GRACE), AsyncExitStack() as cleanup:
        while not queue.is_closed:
            try:
                await cleanup.enter_async_context(storage)
                break
            except StorageError as error:
                downloads.report(error)
                await asyncio.sleep(1)
        cleanup.push_async_callback(queue.close, grace=NO_GRACE)
        await downloads.run(sys.argv[1:])


def main() -> None:
    """Run until the window is closed."""
    app = QtWidgets.QApplication()
    storage = SqliteQueueStorage(DATABASE)
    downloads = Downloads(DurableQueue(storage, max_concurrent_tasks=AT_ONCE, standby=True))
    window = Window(downloads)
    gc.freeze()  # full collections skip what exists by now; visiting it would pause the window
    app.setQuitOnLastWindowClosed(False)  # the queue needs the loop in order to close
    app.lastWindowClosed.connect(window.finish)
    with QEventLoop(app) as loop:
        running = loop.create_task(run(storage, downloads))
        running.add_done_callback(lambda _: loop.stop())
        loop.run_forever()
        if not running.done():
            # A log-out or `app.quit()` has ended the loop; run it again to requeue the running tasks.
            window.calls.add(loop.create_task(downloads.finish(NO_GRACE)))
            loop.run_forever()
        running.result()


if __name__ == "__main__":
    main()
