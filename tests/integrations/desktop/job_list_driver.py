"""Shows the guide's list of jobs: ``python -m tests.integrations.desktop.job_list_driver DATABASE``.

An export stays at 40% until `release`. The program takes commands as `driver` does.
"""

import sys
import threading
import tkinter as tk
import types
from concurrent.futures import ThreadPoolExecutor

from durable_queue import BlockingQueue, TaskContext
from tests.docs.pages import ROOT
from tests.docs.test_examples import program
from tests.integrations.desktop.driver import answer

guide = sys.modules["page"] = types.ModuleType("page")
released = threading.Event()


def export_slowly(export):
    TaskContext.current().report_progress(0.4)
    released.wait()
    return f"{export.project_id}.pdf"


class Window(tk.Tk):
    def __init__(self, queue, helper):
        super().__init__()
        self.queue, self.jobs = queue, guide.JobList(self, queue, helper)
        self.jobs.pack()
        self.after(10, self._poll)

    def _poll(self):
        self.after(10, self._poll)
        answer(self)

    def look(self):
        return [self.jobs.item(row, "text") for row in self.jobs.get_children()]

    def add(self, name):
        self.queue.enqueue(guide.export.bind(1), name=name)

    def select(self, row):
        self.jobs.selection_set(self.jobs.get_children()[row])

    def for_selection(self, method):
        getattr(self.queue, method)(*self.jobs.selection())

    def release(self):
        released.set()


if __name__ == "__main__":
    exec(program(ROOT / "docs" / "how-to" / "desktop-programs.md"), vars(guide))
    guide.Export.run = export_slowly
    with BlockingQueue(sys.argv[1], tasks=[guide.export]) as queue, ThreadPoolExecutor(1) as helper:
        window = Window(queue, helper)
        window.mainloop()
