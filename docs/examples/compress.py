"""Compress files in the background: ``python compress.py add FILE ... | status | retry ID | cancel ID | stop``."""

import argparse
import gzip
import sys
from pathlib import Path

from durable_queue import BlockingQueue, DurableQueueError, TaskContext, stop_on_signals, task

DATABASE = Path.home() / ".compress.db"  # the same file, from whichever folder the tool is called
WORKER = [sys.executable, __file__, "work"]


@task(retries=3, retry_if=lambda error: not isinstance(error, FileNotFoundError))
def compress(file: Path) -> None:
    """Write a compressed copy beside the file. A task that is interrupted leaves only a partial file."""
    part = Path(f"{file}.gz.part")
    with file.open("rb") as source, gzip.open(part, "wb") as target:
        while chunk := source.read(1_000_000):
            TaskContext.current().raise_if_cancelled()
            target.write(chunk)
    part.replace(f"{file}.gz")


def find(queue: BlockingQueue, text: str) -> str:
    """Return the id of the one task that has this name, or whose id ends with this text."""
    found = queue.find_tasks(text)
    if len(found) != 1:
        sys.exit(f"{len(found)} tasks match {text!r}; give an id that `status` shows")
    return found[0].id


def main() -> None:
    """Carry out one sub-command."""
    parser = argparse.ArgumentParser()
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("add").add_argument("files", nargs="*", type=Path)
    commands.add_parser("status")
    commands.add_parser("retry").add_argument("id")
    commands.add_parser("cancel").add_argument("id")
    commands.add_parser("stop")
    commands.add_parser("work")
    arguments = parser.parse_args()

    with BlockingQueue(DATABASE, tasks=[compress], max_concurrent_tasks=2, start=False) as queue:
        if arguments.command == "add":
            for file in map(Path.resolve, arguments.files):
                print(queue.enqueue(compress.bind(file), name=file.name, deduplication_key=str(file))[-8:])
            queue.ensure_worker(WORKER)
        elif arguments.command == "status":
            for one in queue.get_tasks(newest_first=True, limit=20):
                error = one.last_failure.error if one.status == "failed" and one.last_failure else ""
                print(one.id[-8:], one.name, queue.explain(one.id).short, error)
        elif arguments.command == "retry":
            queue.retry(find(queue, arguments.id))
            queue.ensure_worker(WORKER)
        elif arguments.command == "cancel":
            if not queue.cancel(find(queue, arguments.id)):
                sys.exit("the task has ended already")
        elif arguments.command == "stop":
            print("stopped" if queue.stop_worker(grace=5) else "no worker is running")
        else:
            with stop_on_signals(queue, grace=5):
                queue.work_until_done()


if __name__ == "__main__":
    try:
        main()
    except DurableQueueError as error:
        sys.exit(str(error))
