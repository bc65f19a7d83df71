"""Runs the notes example on a fake clock: ``python -m tests.integrations.desktop.notes_driver URL``.

The clock is first advanced by the environment's SECONDS. The program takes commands as `driver` does.
"""

import gc
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from traceback import walk_stack

from docs.examples import notes
from durable_queue import BlockingQueue, RunState
from durable_queue.testing import FakeQueueClock, advance
from tests.helpers.waiting import until
from tests.integrations.desktop.driver import answer

clock = FakeQueueClock()


class DrivenWindow(notes.Window):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.text.focus_force()
        # Tk drops keys until the window has the focus, which it gets only once it is mapped.
        until(lambda: self.update() or self.focus_get() is self.text)
        # The program may be saving the text of its file.
        if self.saving:
            self.saving.result()
        self.after(1, self._poll)

    def _poll(self):
        self.after(1, self._poll)
        answer(self)

    def look(self):
        return {"visible": True, "notice": self.status["text"], "text": self.text.get("1.0", "end-1c")}

    def _press(self, keys):
        for key in keys:
            self.text.event_generate(f"<KeyPress-{'space' if key == ' ' else key}>")

    def type(self, keys):
        """Press the keys, and wait until the program has tried to save them."""
        self._press(keys)
        self.update()
        self.saving.exception()

    def wait(self, seconds):
        """Let time pass, and the uploads that become due end."""
        advance(self.queue, clock, seconds)

    def tick(self, seconds):
        """Let time pass without waiting for an upload."""
        clock.advance(seconds)

    def close(self, last_keys=""):
        """Do what a window manager would. The program gets no time between the last keys and that."""
        self._press(last_keys)
        self.tk.call(self.protocol("WM_DELETE_WINDOW"))

    def abort(self, last_keys):
        """End the main loop with an exception, before Tk has reported the last keys."""
        self._press(last_keys)
        sys.exit(3)

    def stall(self):
        """Keep the helper busy until the ending program waits for it, as a slow disk would."""
        main_thread = threading.main_thread()

        def is_waiting_for_the_helper():
            names = {one.f_code.co_name for one, _ in walk_stack(sys._current_frames()[main_thread.ident])}
            return {"finish", "result"} <= names or {"shutdown", "join"} <= names

        self.helper.submit(until, is_waiting_for_the_helper)

    def type_ahead(self, keys):
        """Press the keys, and do not wait for the saves."""
        for key in keys:
            self._press(key)
            self.update()


class HurriedQueue(BlockingQueue):
    """Lets the grace period pass, which nobody else can do once the window is gone."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, clock=clock, **options)

    def close(self, *, grace=None):
        with ThreadPoolExecutor() as pool:
            pool.submit(gc.collect).result()  # as the queue's thread may at any time
            closing = pool.submit(super().close, grace=grace)
            while not wait([closing], timeout=0.02).done:
                if self.run_state is RunState.STOPPING:
                    clock.advance(1)
            closing.result()


if __name__ == "__main__":
    notes.Window = DrivenWindow
    notes.BlockingQueue = HurriedQueue
    clock.advance(float(os.environ["SECONDS"]))
    notes.main()
