"""An application whose task has a program. Run it as a module, with ``FOLDER MANNER KIND``."""

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

from durable_queue import BlockingQueue, run, stop_on_signals, task
from durable_queue._core.engine.handlers.guarded_tree import GuardedTree
from tests.processes.every_place import programs


@task
def convert(folder: Path, manner: str) -> Path:
    with programs.popen(folder, manner) as child:
        child.stdout.readline()
        if "forks" in sys.argv and os.fork() == 0:
            # It outlives the application, with copies of all its descriptors.
            sys.stdin.read()
            os._exit(0)
        print("working", flush=True)
        child.stdout.read()
    return folder / "journal"


def die_before_the_note(tree, _line):
    tree.root.stdout.readline()
    os.kill(os.getpid(), signal.SIGKILL)


def main(folder, manner, kind):
    call, file = convert.bind(Path(folder), manner), Path(folder, "queue.db")
    if kind == "script":
        with suppress(KeyboardInterrupt):
            run(call, file, progress=False)
        return
    if kind == "dies early":
        GuardedTree._tell_watchdog = die_before_the_note
    with BlockingQueue(file, tasks=[convert]) as queue, stop_on_signals(queue, grace=600) as stopping:
        queue.enqueue(call, key="the task")
        stopping.wait()
        print("stopping", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
