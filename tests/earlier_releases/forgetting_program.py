"""Makes and forgets cached calls, with whichever release it is started; see `run_program`."""

import json
import sys

import durable_queue
from durable_queue import BlockingQueue, RunState, task
from durable_queue.encryption import Keys


@task(cache="arguments")
def ask(text: str) -> str:
    return text


@task(cache_by=lambda address: address)
def send(address: str) -> None:
    pass


def call(queue, text="a"):
    """Return for each function whether it has run, or why its task has failed."""
    if queue.run_state is RunState.IDLE:
        queue.start()
    ended = [queue.wait(queue.enqueue(function.bind(text))) for function in (ask, send)]
    return [one.last_failure.error if one.last_failure else not one.skipped for one in ended]


def call_others(queue):
    return call(queue, "b")


def forget(queue):
    return queue.forget([ask.bind("a"), send.bind("a")])


def purge(queue):
    return queue.purge(older_than=0)


def reencrypt(queue):
    return queue.reencrypt()


if __name__ == "__main__":
    store, keys, *commands = sys.argv[1:]
    print(json.dumps(durable_queue.__file__))
    encryption = Keys(keys.split(",")) if keys else None
    with BlockingQueue(store, tasks=[ask, send], encryption=encryption, start=False) as opened:
        for command in commands:
            print(json.dumps(globals()[command](opened)))
