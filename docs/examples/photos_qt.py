"""A Qt window that makes a thumbnail of each JPEG in a folder: ``python photos_qt.py FOLDER``."""

import gc
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

from PIL import Image
from PySide6 import QtCore, QtWidgets

from durable_queue import task

if TYPE_CHECKING:
    from durable_queue import BlockingQueue


@task(cache=True)
def thumbnail(photo: Path) -> Path:
    target = photo.parent / "small" / photo.name
    target.parent.mkdir(exist_ok=True)
    with Image.open(photo) as image:
        image.thumbnail((128, 128))
        image.save(target)
    return target


@task
def album(folder: Path) -> list[Path | None]:
    photos = sorted(file for file in folder.iterdir() if file.suffix.lower() in {".jpg", ".jpeg"})
    return [thumbnail.bind(photo).options(name=photo.name).output_or(None) for photo in photos]


def read(queue: "BlockingQueue", job: str) -> tuple[bool, str, int, list[str]]:
    counts = queue.counts(tree=job)  # includes the job itself
    done, total = counts["completed"] + counts["failed"], sum(counts.values())
    ended = done + counts["cancelled"] == total
    status = queue.explain(job).short if ended or total == 1 else f"{done} of {total - 1}"
    failed = queue.get_tasks(tree=job, status="failed")
    errors = [f"{one.name} failed: {one.last_failure.error}" for one in failed if one.last_failure]
    return ended, status, 100 * done // total, errors


class Window(QtWidgets.QWidget):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.setWindowTitle("Thumbnails")
        self.resize(640, 320)
        self.status = QtWidgets.QLabel(str(folder))
        self.bar = QtWidgets.QProgressBar()
        self.errors = QtCore.QStringListModel()
        self.list = QtWidgets.QListView()
        self.list.setModel(self.errors)
        self.list.setEditTriggers(QtWidgets.QListView.EditTrigger.NoEditTriggers)
        self.start_button = QtWidgets.QPushButton("Start")
        self.start_button.clicked.connect(self.start)
        self.start_button.setEnabled(False)
        self.cancel_button = QtWidgets.QPushButton("Cancel")
        self.cancel_button.clicked.connect(self.cancel)
        self.cancel_button.setEnabled(False)
        layout = QtWidgets.QVBoxLayout(self)
        for widget in self.status, self.bar, self.list, self.start_button, self.cancel_button:
            layout.addWidget(widget)

        self.timer = QtCore.QTimer(self, interval=500)
        self.timer.timeout.connect(self.refresh)

    def use(self, queue: "BlockingQueue", helper: ThreadPoolExecutor) -> None:
        self.queue, self.helper = queue, helper
        self.start_button.setEnabled(True)
        if jobs := queue.get_tasks(type=album, group=str(self.folder), newest_first=True, limit=1):
            self.follow(jobs[0].id)

    def start(self) -> None:
        call, key = album.bind(self.folder), str(self.folder)
        self.follow(self.queue.enqueue(call, name="Album", group=key, deduplication_key=key))

    def cancel(self) -> None:
        cancelling = self.helper.submit(self.queue.cancel, self.job)
        cancelling.add_done_callback(lambda future: future.result())  # logs errors

    def follow(self, job: str) -> None:
        self.job = job
        self.reading = self.helper.submit(read, self.queue, job)
        self.timer.start()

    def refresh(self) -> None:
        if self.reading.done():
            self.timer.stop()
            ended, status, percent, errors = self.reading.result()
            if not ended:
                self.follow(self.job)
            self.bar.setValue(percent)
            self.status.setText(status)
            self.start_button.setEnabled(ended)
            self.cancel_button.setEnabled(not ended)
            if errors != self.errors.stringList():  # a new list would clear the selection
                self.errors.setStringList(errors)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    app = QtWidgets.QApplication()
    window = Window(Path(sys.argv[1]).resolve())
    window.show()
    app.processEvents()  # draws the window
    from durable_queue import BlockingQueue  # noqa: PLC0415 - the window comes first

    with (
        BlockingQueue("photos.db", tasks=[thumbnail, album], max_concurrent_tasks=4, stop_grace=2) as queue,
        ThreadPoolExecutor(1) as helper,
    ):
        window.use(queue, helper)
        gc.freeze()  # shortens garbage collections, which pause the window
        app.exec()


if __name__ == "__main__":
    main()
