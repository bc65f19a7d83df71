"""The script under test. A story copies it into a folder, and edits that copy.

`plan.json` has its rows, its form, and the point at which it is killed. Those points lie before and after each effect
and each write of the storage. `log.jsonl` gets a line for each effect, and one for each stored end of a call.
"""

import itertools
import json
import os
import sys
import uuid
from pathlib import Path

from durable_queue import QueueStateError, TaskContext, TaskFailedError, TaskStatus, run, task
from durable_queue.encryption import Keys
from durable_queue.storage import ForwardingStorage, Update
from durable_queue_sqlite import SqliteQueueStorage

PLAN = json.loads(Path("plan.json").read_text(encoding="utf-8"))
LOG = os.open("log.jsonl", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
POINTS = itertools.count(1)
STEP_KEYS = {}
GREETING = "Hello"
KILLED, REFUSED, FAILED = 9, 3, 4


def log(*words):
    os.write(LOG, f"{json.dumps(words)}\n".encode())


def may_die():
    if next(POINTS) == PLAN["kill_at"]:
        os._exit(KILLED)


def effect(function, *arguments, key=None):
    may_die()
    if str(arguments[0]).endswith("!"):
        raise ValueError(arguments[0])
    log("effect", key or TaskContext.current().idempotency_key, function, *arguments)
    may_die()


class Mortal(ForwardingStorage):
    """Logs the calls whose ends it has stored, and may die at each write."""

    async def apply(self, changes):
        may_die()
        tasks = [change.task for change in changes if isinstance(change, Update)]
        ends = [
            one.idempotency_key or one.id
            for one in tasks
            if one.status is TaskStatus.COMPLETED or one.children
        ]
        await super().apply(changes)
        log("stored", *ends)
        may_die()

    async def save_steps(self, steps):
        await super().save_steps(steps)
        log("stored", *(STEP_KEYS.get((step.task_id, step.name)) for step in steps))
        may_die()


@task
def mail(row: str) -> str:
    effect("mail", row)
    return row


@task
async def fetch(row: str) -> str:
    effect("fetch", row)
    return uuid.uuid4().hex


@task
def save(name: str, fetched: str) -> str:
    effect("save", name, fetched)
    return name


@task(cache=True)
def render(name: str) -> str:
    return f"{GREETING} {name}"


@task
def post(name: str, text: str) -> str:
    effect("post", name, text)
    return name


@task
def order(name: str) -> str:
    effect("order", name)
    return ship.bind(name, uuid.uuid4().hex, render.bind("label").output).output


@task
def ship(name: str, ticket: str, label: str) -> str:
    effect("ship", name, ticket, label)
    return name


@task
def announce(name: str) -> str:
    effect("announce", name)
    TaskContext.current().spawn(notify.bind(name, uuid.uuid4().hex))
    return name


@task
def notify(name: str, ticket: str) -> None:
    effect("notify", name, ticket)


@task
def book(name: str) -> str:
    context = TaskContext.current()

    def part(step):
        effect(step, name, key=context.step_key(step))
        STEP_KEYS[context.task_id, step] = context.step_key(step)

    for step in "flight", "hotel":
        context.call(context.step(step, part, step))
    return name


@task
def flaky(name: str) -> str:
    if PLAN["is_flaky"]:
        raise ConnectionError(name)
    return name


@task
def file_away(name: str, found: str | None) -> str:
    effect("file_away", name, found)
    return name


@task(cache_by=lambda name: name)
def welcome(name: str, nonce: str) -> str:
    effect("welcome", name)
    return name


def call_for(row):
    match row.partition("-")[0]:
        case "save":
            return save.bind(row, fetch.bind(row).output)
        case "post":
            return post.bind(row, render.bind(row).output)
        case "file_away":
            return file_away.bind(row, flaky.bind(row).output_or(None))
        case "welcome":
            return welcome.bind(row, uuid.uuid4().hex)
        case kind:
            return {"mail": mail, "order": order, "announce": announce, "book": book}[kind].bind(row)


def read_rows():
    return json.loads(Path("plan.json").read_text(encoding="utf-8"))["rows"]


@task
def returning() -> list[str]:
    return [call_for(row).output for row in read_rows()]


@task
def spawning() -> list[str]:
    for row in read_rows():
        # A call that takes outputs has no place in an order, and a wrong row would stop all behind it.
        has_place = (
            PLAN["form"] == "ordered" and not row.startswith(("save", "post", "file_away")) and "!" not in row
        )
        TaskContext.current().spawn(
            call_for(row), **({"group": "all", "in_order": True} if has_place else {})
        )
    return read_rows()


def main():
    roots = {
        "returning": returning.bind,
        "spawning": spawning.bind,
        "ordered": spawning.bind,
        "list": lambda: list(map(call_for, read_rows())),
    }
    try:
        result = run(
            roots[PLAN["form"]](),
            Mortal(SqliteQueueStorage("state.db", synchronous="NORMAL")),
            accept_changes=PLAN["accepts"],
            max_concurrent_tasks=PLAN["slots"],
            encryption=Keys([PLAN["key"]]) if PLAN["key"] else None,
        )
    except QueueStateError as error:
        print(error)
        sys.exit(REFUSED)
    except TaskFailedError as error:
        print(error)
        sys.exit(FAILED)
    print(json.dumps(result))


if __name__ == "__main__":
    main()
