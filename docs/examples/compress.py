"""Compress files in the background: ``python compress.py add FILE ... | work | status``."""

import argparse
import gzip
from contextlib import closing
from pathlib import Path

from durable_queue import BlockingQueue, TaskStatus, stop_on_signals, task
from durable_queue_sqlite import SqliteQueueStorage


@task
def compress(file: Path) -> None:
    """Write a compressed copy beside the file."""
    Path(f"{file}.gz").write_bytes(gzip.compress(file.read_bytes()))


def main() -> None:
    """Carry out one sub-command."""
    parser = argparse.ArgumentParser()
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("add").add_argument("files", nargs="+", type=Path)
    commands.add_parser("work")
    commands.add_parser("status")
    arguments = parser.parse_args()

    # `with BlockingQueue(...)` would start the queue, and every sub-command would run tasks.
    with closing(BlockingQueue(SqliteQueueStorage("compress.db"), tasks=[compress])) as queue:
        if arguments.command == "add":
            for file in arguments.files:
                queue.enqueue(compress.bind(file.resolve()), name=file.name)
        elif arguments.command == "status":
            for stored in queue.get_tasks():
                failure = None if stored.status is TaskStatus.COMPLETED else stored.last_failure
                print(stored.name, stored.status, failure.error if failure else "")
        else:
            with stop_on_signals(queue) as stopping:
                queue.start()
                stopping.wait()


if __name__ == "__main__":
    main()
