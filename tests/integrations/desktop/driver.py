"""Runs a desktop example and operates its widgets: ``python -m tests.integrations.desktop.driver tk|qt [URL ...]``.

Each line of input is a JSON list of a method and its arguments. The window's own thread answers with a line of JSON,
so every answer shows that the window responds.
"""

# ruff: noqa: PLC0415 - a process loads one toolkit

import importlib
import json
import os
import resource
import select
import sys
import time


class Tk:
    def __init__(self, window):
        self.window = window
        window.after(10, self._poll)

    def _poll(self):
        self.window.after(10, self._poll)
        answer(self)

    def look(self):
        window, table = self.window, self.window.table
        rows = [table.item(item, "values") for item in table.get_children()]
        return {"visible": bool(window.winfo_viewable()), "notice": str(window.notice["text"]), "rows": rows}

    def type(self, text):
        self.window.address.delete(0, "end")
        self.window.address.insert(0, text)

    def select(self, row):
        self.window.table.selection_set(self.window.table.get_children()[row])

    def click(self, text):
        bar = self.window.address.master.winfo_children()
        [button] = [child for child in bar if child.winfo_class() == "TButton" and child["text"] == text]
        for event in ("<Enter>", "<ButtonPress-1>", "<ButtonRelease-1>", "<Leave>"):
            button.event_generate(event)

    def selected(self):
        return [self.window.table.index(item) for item in self.window.table.selection()]

    def spin(self, step):
        self.window.at_once.event_generate("<<Increment>>" if step > 0 else "<<Decrement>>")
        return int(self.window.at_once.get())

    # Xvfb has no window manager, so these do what one would.

    def minimize(self):
        self.window.withdraw()

    def close(self):
        self.window.tk.call(self.window.protocol("WM_DELETE_WINDOW"))

    def log_out(self):
        self.window.tk.call(self.window.protocol("WM_SAVE_YOURSELF"))


class Qt:
    def __init__(self, window):
        from PySide6 import QtCore, QtWidgets

        self.window, self.app = window, QtWidgets.QApplication.instance()
        self.buttons = {button.text(): button for button in window.findChildren(QtWidgets.QToolButton)}
        self.timer = QtCore.QTimer(window, timerType=QtCore.Qt.TimerType.PreciseTimer)
        self.timer.timeout.connect(lambda: answer(self))
        self.timer.start(10)
        self.ticks = []

    def _front(self):
        return self.window.finishing if self.window.finishing.isVisible() else self.window

    def look(self):
        front, table = self._front(), self.window.table
        items = [table.topLevelItem(row) for row in range(table.topLevelItemCount())]
        return {
            "visible": front.isVisible() and not front.isMinimized(),
            "notice": getattr(front, "notice", front).text(),
            "rows": [[item.text(column) for column in range(3)] for item in items],
        }

    def type(self, text):
        self.window.address.setText(text)

    def select(self, row):
        self.window.table.setCurrentItem(self.window.table.topLevelItem(row))

    def click(self, text):
        self.buttons[text].click()

    def selected(self):
        return [self.window.table.indexOfTopLevelItem(item) for item in self.window.table.selectedItems()]

    def spin(self, step):
        self.window.at_once.stepBy(step)
        return self.window.at_once.value()

    def minimize(self):
        self.window.showMinimized()

    def close(self):
        self._front().close()

    def log_out(self):
        self.app.quit()

    def record_ticks(self):
        self.timer.timeout.connect(lambda: self.ticks.append((time.perf_counter(), time.thread_time())))
        self.timer.start(1)

    def get_ticks(self):
        return self.ticks


def answer(driver):
    if select.select([sys.stdin], [], [], 0)[0]:
        if not (line := sys.stdin.readline()):
            os._exit(1)  # the test run has died
        method, *arguments = json.loads(line)
        print(json.dumps(getattr(driver, method)(*arguments)), flush=True)


def main():
    toolkit = sys.argv.pop(1)
    program = importlib.import_module(f"downloads_{toolkit}")

    class DrivenWindow(program.Window):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.driver = {"tk": Tk, "qt": Qt}[toolkit](self)

    program.Window = DrivenWindow
    if limit := os.environ.get("FILE_SIZE_LIMIT"):
        sys.dont_write_bytecode = True  # the limit would leave truncated files
        resource.setrlimit(resource.RLIMIT_FSIZE, (int(limit), resource.RLIM_INFINITY))
    program.main()


if __name__ == "__main__":
    main()
