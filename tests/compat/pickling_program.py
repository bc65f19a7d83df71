"""Pickle all that a release offers, or load that: ``pickling_program.py FILE MODULE.NAME,... COMMAND``."""

import json
import pickle
import sys
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from pathlib import Path

import attrs

import durable_queue as dq

FILE, NAMES = Path(sys.argv[1]), sys.argv[2].split(",")


@dq.task(retries=0)
def invert(number: float) -> float:
    return 1 / number


def find(name):
    module, _, member = name.rpartition(".")
    return getattr(import_module(module), member)


def blank(kind):
    """Return an instance of an attrs class in which each field is None."""
    instance = object.__new__(kind)
    for field in attrs.fields(kind):
        object.__setattr__(instance, field.name, None)
    return instance


def answers():
    """Yield what a program gets from a queue, and what it gives to one."""
    with dq.BlockingQueue(dq.MemoryQueueStorage(), tasks=[invert]) as queue, queue.subscribe() as events:
        failed = queue.enqueue(invert.bind(0), group="all")
        waiting = queue.enqueue(invert.bind(1), group="all", delay=3600)
        try:
            queue.result(failed, timeout=60)
        except dq.TaskFailedError as error:
            yield error
        yield from (failed, queue.get_task(failed), queue.explain(waiting), queue.explain_group("all"))
        yield from (queue.health(), *queue.dead_letters(), *events.take())
    yield from (invert, invert.bind(invert.bind(1).output), dq.RateLimit(1, per=timedelta(seconds=1)))
    yield from (dq.FakeQueueClock(), dq.MemoryQueueStorage(), dq.TaskGraph())
    if hasattr(dq, "plan"):
        yield from (dq.RetryAfter(30), dq.plan(invert.bind(1), dq.MemoryQueueStorage()))


def dump():
    pickles = {f"a real {type(one).__name__}": pickle.dumps(one) for one in answers()}
    for name in NAMES:
        # The name may be newer than this release, or stand for something that has no pickle.
        with suppress(AttributeError, ImportError, TypeError, pickle.PicklingError):
            pickles[name] = pickle.dumps(found := find(name))
            if attrs.has(found):
                pickles[f"a blank {name}"] = pickle.dumps(blank(found))
    FILE.write_bytes(pickle.dumps(pickles))
    return list(pickles)


def load():
    """Return the errors by the names of their pickles."""
    errors = {}
    for name, data in pickle.loads(FILE.read_bytes()).items():
        try:
            # A missing field shows only when it is read, and `dumps` reads them all.
            pickle.loads(pickle.dumps(pickle.loads(data)))
        except (AttributeError, ImportError, TypeError) as error:
            errors[name] = str(error)
    return errors


if __name__ == "__main__":
    print(json.dumps(dq.__file__))
    print(json.dumps(globals()[sys.argv[3]]()))
