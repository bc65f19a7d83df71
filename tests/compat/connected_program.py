"""Consume on PostgreSQL, wait for a line, and print what works afterwards: ``connected_program.py ADDRESS``."""

import json
import sys

import psycopg

import durable_queue
from durable_queue import BlockingQueue, TaskContext, task
from durable_queue.postgres import PostgresEffects, PostgresEnqueuer, PostgresQueueStorage

DSN = sys.argv[1]


@task
def double(number: int) -> int:
    return 2 * number


@task
def pay() -> None:
    with psycopg.connect(DSN) as db:
        PostgresEffects(db).done(TaskContext.current())


def wait(queue):
    print("waiting", file=sys.stderr, flush=True)
    sys.stdin.read()


def run(queue):
    return queue.result(queue.enqueue(double.bind(4)), timeout=60)


def mark_effect(queue):
    return queue.wait(queue.enqueue(pay.bind()), timeout=60).last_failure.error_type


def enqueue_in_transaction(queue):
    with psycopg.connect(DSN) as db:
        try:
            return PostgresEnqueuer(db, queue).enqueue(double.bind(1))
        except durable_queue.StorageError as error:
            return type(error).__name__


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with BlockingQueue(PostgresQueueStorage(DSN), tasks=[double, pay]) as queue:
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
