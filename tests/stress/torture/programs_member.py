"""A queue whose tasks run ffmpeg, as a standby until it has the lock: ``python -m ... FOLDER``."""

import sys
from contextlib import suppress
from pathlib import Path

import psutil

from durable_queue import BlockingQueue, TaskContext, task

RATE = 25


def processes_with(text):
    """Return the living processes that have a text in their arguments. A zombie has no arguments."""
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if any(text in argument for argument in process.cmdline()):
                found.append(process)
    return found


def record(film: Path, seconds: int) -> Path:
    """Write straight to the film, at the speed of its playing, and note each start and each rival in the journal."""
    rivals = processes_with(str(film))
    with (film.parent / "journal").open("a") as journal:
        journal.write(f"{'beside' if rivals else 'alone'} {film.name}\n")
    source = ["-re", "-f", "lavfi", "-i", f"testsrc=duration={seconds}:size=64x48:rate={RATE}"]
    with TaskContext.current().popen(["ffmpeg", "-v", "error", "-y", *source, film]):
        return film


@task
def in_thread(film: Path, seconds: int) -> Path:
    return record(film, seconds)


@task(run_in="process")
def in_process(film: Path, seconds: int) -> Path:
    return record(film, seconds)


def make_queue(folder, **options):
    tasks, file = [in_thread, in_process], Path(folder, "queue.db")
    return BlockingQueue(file, tasks=tasks, max_concurrent_tasks=4, max_interruptions=1000, **options)


if __name__ == "__main__":
    with make_queue(sys.argv[1], standby=True, stop_grace=0):
        print("started", flush=True)
        sys.stdin.read()
