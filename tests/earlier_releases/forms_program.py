"""Store and run the records that 0.7.0 has brought or changed: ``forms_program.py ADDRESS KEYS COMMAND...``."""

import json
import math
import sys
from contextlib import closing, suppress
from datetime import timedelta

from consuming_program import queue_at

import durable_queue
from durable_queue import RetryPolicy, TaskContext, TaskStateError, task

KEYS = "unnamed", "named", "taking"
ENDLESS = RetryPolicy.fixed(max_attempts=math.inf, delay=timedelta(hours=1))
calls = []


@task(type="send", retries=0)
async def send(text: str) -> str:
    calls.append(text)
    if text.startswith("bad"):
        raise ValueError(text)
    return text


@task(type="insist", retries=math.inf)
async def insist() -> None: ...


@task(type="hand_off")
async def hand_off() -> None:
    TaskContext.current().hand_off("outside")


def ids(queue):
    return {one.name: one.id for one in queue.get_tasks()}


def fail(queue):
    """Leave three failed tasks, and three holders of keys that are handed off."""
    queue.enqueue(send.bind("bad note"), name="old note", deduplication_key="note", replace=True)
    queue.enqueue(send.bind("bad front"), name="front", group="passed", in_order=True)
    queue.enqueue(send.bind("bad part"), name="part")
    for key in KEYS:
        queue.enqueue(hand_off.bind(), name=f"holder of {key}", deduplication_key=key)
    work(queue)


def store(queue):
    """Enqueue without a consumer."""
    queue.enqueue(send.bind("new note"), name="new note", deduplication_key="note", replace=True)
    queue.enqueue(send.bind("passing"), name="passing", group="passed", in_order=True)
    queue.enqueue(insist.bind(), name="endless", delay=3600)
    queue.enqueue(send.bind("first"), name="first", group="free", in_order=True)
    queue.enqueue(send.bind("second"), name="second", group="free", in_order=True, priority=9)


def link(queue):
    """Enqueue a successor for each holder, and a task that needs a holder. They have `turn` or `behind`."""
    id_of = ids(queue)

    def with_input(name):
        return send.bind(send.bind(name).options(name=f"input of {name}").output)

    for key, call in zip(
        KEYS, (with_input("unnamed"), send.bind("named"), with_input("taking")), strict=True
    ):
        named = [] if key == "unnamed" else [id_of[f"holder of {key}"]]
        queue.enqueue(call, name=key, deduplication_key=key, deduplicate_running=False, depends_on=named)
    queue.enqueue(with_input("keyless"), name="keyless", depends_on=[id_of["holder of named"]])


def cancel_holders(queue):
    for key in KEYS:
        queue.cancel(ids(queue)[f"holder of {key}"])


def work(queue):
    queue.start()
    queue.drain()
    return calls


def statuses(queue):
    return {one.name: one.status.value for one in queue.get_tasks()}


def ask(queue):
    """Retry and explain the failed tasks, and return whether each answer is right."""
    id_of = ids(queue)
    queue.retry(id_of["part"], retry_policy=ENDLESS)
    with suppress(TaskStateError):
        queue.retry(id_of["front"])
    front, note = queue.explain(id_of["front"]), queue.explain(id_of["old note"])
    return {
        "is endless": queue.get_task(id_of["part"]).retry_policy == ENDLESS,
        "is answered": not front.is_unanswered,
        "is outdated": note.outdated_by == id_of["new note"],
        "is passed": front.is_passed and front.outdated_by == id_of["passing"],
        "is left alone": queue.retry_group("passed") == 0,
    }


if __name__ == "__main__":
    print(json.dumps(durable_queue.__file__))
    with closing(queue_at(sys.argv[1], sys.argv[2])) as queue:
        for function in send, insist, hand_off:
            queue.register(function)
        for command in sys.argv[3:]:
            print(json.dumps(globals()[command](queue)))
