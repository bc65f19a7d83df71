"""Runs count_lines.py three times: it is killed, it goes on, and it skips the files that have not changed.

    python docs/examples/kill_and_resume.py [FOLDER]

Without a folder it counts Python's standard library. The program cannot notice the kill, let alone tidy up.
"""

import os
import subprocess
import sys
import sysconfig
import time
from contextlib import closing
from pathlib import Path

from durable_queue import BlockingQueue, StorageError, TaskStatus
from durable_queue_sqlite import ReadOnlySqliteStorage

PROGRAM = Path(__file__).with_name("count_lines.py")
DATABASE = Path("run-demo", "lines.db")

PLAN = """\
This counts the lines in {folder}, with a task for each file.
The same command runs three times:
  1. It is killed in the middle of its work.
  2. It goes on where it was.
  3. It skips the files that have not changed."""


def look() -> closing[BlockingQueue]:
    """Open the program's file for reading. A queue that is not started runs no task."""
    return closing(BlockingQueue(ReadOnlySqliteStorage(DATABASE)))


def progress() -> tuple[int, int]:
    """Return how many tasks have completed, and how many are stored."""
    try:
        with look() as queue:
            counts = queue.counts()
    except StorageError:  # the program has not made its file yet
        return 0, 0
    return counts[TaskStatus.COMPLETED], sum(counts.values())


def start(number: int, folder: str) -> subprocess.Popen[bytes]:
    """Start the program. It shares our output, so it draws its bar if that is a terminal."""
    print(f"\n{number}. python {PROGRAM.name} {folder} {DATABASE}", flush=True)
    return subprocess.Popen([sys.executable, PROGRAM, folder, DATABASE])


def kill_on_the_way(program: subprocess.Popen[bytes]) -> bool:
    """Kill the program once a third of its stored tasks have completed; return False if it has ended before."""
    while program.poll() is None:
        done, known = progress()
        if known / 3 <= done < known:
            program.kill()
            return True
        time.sleep(0.02)
    return False


def report_kill() -> None:
    """Say how far the program has come. A file gets its task only when its folder has been listed."""
    with look() as queue:
        files = [task.status is TaskStatus.COMPLETED for task in queue.get_tasks() if task.type == "count"]
    done, known = progress()
    others = known - len(files)
    print(f"Killed after {sum(files):,} of the {len(files):,} files that it had found so far.")
    print(f"With the {others:,} tasks that list and add up folders, that is {done:,} of {known:,} tasks.")


def main(folder: str) -> int:
    """Run the program three times, and return the exit status of the last run."""
    DATABASE.parent.mkdir(exist_ok=True)
    for file in DATABASE.parent.glob(f"{DATABASE.name}*"):
        file.unlink()
    print(PLAN.format(folder=folder))

    with start(1, folder) as first:
        is_killed = kill_on_the_way(first)
    if is_killed:
        if sys.stderr.isatty():
            print(file=sys.stderr)  # ends the line of the bar
        report_kill()
    elif first.returncode:
        return first.returncode
    else:
        print("It has ended before it could be killed.")

    for number in (2, 3):
        with start(number, folder) as program:
            if program.wait():
                return program.returncode

    with look() as queue:
        skipped = [task.skipped for task in queue.get_tasks() if task.type == "count"]
    print(f"\nThe third run has skipped {sum(skipped):,} of {len(skipped):,} files. Look at its tasks:")
    tool = Path(sysconfig.get_path("scripts"), "durable-queue")
    shown = os.path.relpath(tool) if tool.is_relative_to(Path.cwd()) else tool
    print(f"  {shown} show {DATABASE} run")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1] if sys.argv[1:] else sysconfig.get_path("stdlib")))
