"""A service whose function does not check how its subprocess has ended. Run it as a module, with ``FOLDER PLACE``."""

import asyncio
import subprocess
import sys
from pathlib import Path

from durable_queue import BlockingQueue, stop_on_signals, task

CONVERTER = """
import os, sys, time
with open(sys.argv[1], "w") as film:
    print("half", file=film, flush=True)
    while not os.path.exists(sys.argv[2]):
        time.sleep(0.01)
    print("rest", file=film)
"""


@task
def convert(folder: Path) -> Path:
    subprocess.run([sys.executable, "-c", CONVERTER, folder / "film", folder / "go on"], check=False)
    return folder / "film"


@task
async def convert_async(folder: Path) -> Path:
    return await asyncio.to_thread(convert, folder)


def open_queue(folder, place):
    """Return a queue that is not started, and the id of its only task."""
    function = convert_async if place == "coroutine" else convert
    queue = BlockingQueue(folder / "queue.db")
    queue.register(function, run_in="process" if place == "process" else "thread")
    return queue, queue.enqueue(function.bind(folder), key="the film")


def main(folder, place):
    queue, _ = open_queue(Path(folder), place)
    with stop_on_signals(queue, grace=600) as stopping:
        queue.start()
        stopping.wait()
        print("stopping", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
