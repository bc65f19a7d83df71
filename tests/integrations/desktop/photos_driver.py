"""Runs the photos example: ``python -m tests.integrations.desktop.photos_driver FOLDER``.

A photo whose name begins with "slow" is opened only after `release`. The program takes commands as `driver` does.
"""

import sys
import threading
from traceback import walk_stack

from PIL import Image
from PySide6 import QtCore, QtWidgets

from docs.examples import photos_qt
from durable_queue import TaskContext
from tests.helpers.waiting import until
from tests.integrations.desktop.driver import answer

released = threading.Event()
opened = []
open_image = Image.open


def open_slowly(photo):
    while photo.name.startswith("slow") and not released.wait(0.01):
        TaskContext.current().raise_if_cancelled()
    opened.append(photo.name)
    return open_image(photo)


class DrivenWindow(photos_qt.Window):
    def use(self, queue, helper):
        assert self.isVisible()
        super().use(queue, helper)
        self.timer.setInterval(10)
        self.buttons = {button.text(): button for button in self.findChildren(QtWidgets.QPushButton)}
        self.commands = QtCore.QTimer(self)
        self.commands.timeout.connect(lambda: answer(self))
        self.commands.start(10)

    def look(self):
        return {
            "status": self.status.text(),
            "percent": self.bar.value(),
            "failed": [line.partition(" failed: ")[0] for line in self.errors.stringList()],
            "buttons": [text for text, button in self.buttons.items() if button.isEnabled()],
            "opened": sorted(opened),
        }

    def click(self, *texts):
        """Click the buttons, with no refresh between the clicks."""
        for text in texts:
            self.buttons[text].click()

    def cancel_and_end(self, how):
        """Click Cancel while the helper is busy, and end the main loop before the cancel has begun."""
        main_thread = threading.main_thread()

        def is_waiting_for_the_helper():
            frame = sys._current_frames()[main_thread.ident]
            return any(one.f_code.co_name in {"shutdown", "_python_exit"} for one, _ in walk_stack(frame))

        self.helper.submit(until, is_waiting_for_the_helper)
        self.click("Cancel")
        if how == "exit":
            sys.exit(3)
        self.close()

    def release(self):
        released.set()

    def jobs(self):
        return [job.status.value for job in self.queue.get_tasks(type=photos_qt.album)]


if __name__ == "__main__":
    Image.open = open_slowly
    photos_qt.Window = DrivenWindow
    photos_qt.main()
