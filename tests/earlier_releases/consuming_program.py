"""Consume a store until the input ends: ``consuming_program.py ADDRESS KEYS wait``."""

import json
import sys

import durable_queue
from durable_queue import BlockingQueue, task
from durable_queue.encryption import Keys
from durable_queue_sqlite import SqliteQueueStorage


@task(type="upload")
def upload(text: str) -> None: ...


def storage_at(address):
    if address.endswith(".db"):
        return SqliteQueueStorage(address)
    from durable_queue.postgres import PostgresQueueStorage  # noqa: PLC0415 - an optional package

    return PostgresQueueStorage(address)


def queue_at(address, keys, **options):
    encryption = Keys(keys.split(",")) if keys else None
    return BlockingQueue(storage_at(address), tasks=[upload], encryption=encryption, **options)


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with queue_at(sys.argv[1], sys.argv[2]):
        print("waiting", file=sys.stderr, flush=True)
        print(json.dumps(sys.stdin.read()))
