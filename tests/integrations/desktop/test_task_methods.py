"""A task method of a Qt object is still a slot."""

import subprocess
import sys

PROGRAM = """
import threading
from PySide6.QtCore import QCoreApplication, QObject, QThread, Signal
from durable_queue import task

class Button(QObject):
    clicked = Signal(int)

class Uploader(QObject):
    @task
    def upload(self, number: int) -> None:
        print(number, threading.current_thread() is threading.main_thread())
        done.set()

application, button, uploader, thread, done = QCoreApplication(), Button(), Uploader(), QThread(), threading.Event()
uploader.moveToThread(thread)
thread.start()
button.clicked.connect(uploader.upload)
button.clicked.emit(1)
done.wait()
print(button.clicked.disconnect(uploader.upload))
thread.quit()
thread.wait()
"""


def test_it_runs_in_the_thread_of_its_object_and_can_be_disconnected():
    """S22.15."""
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)

    assert done.stdout.splitlines() == ["1 False", "True"], done.stderr
