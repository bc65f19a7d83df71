"""Store many kinds of value, and read them: ``values_program.py FOLDER "" COMMAND...``.

The answers have labels, which name a place and a kind of value.
A call that is paid for returns a random receipt. The commands that begin with ``leave`` make a store.
"""

import asyncio
import json
import logging
import secrets
import sqlite3
import sys
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import make_dataclass
from datetime import date, datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from value_kinds import DOG, EVENING, EVERYWHERE, IN_EVERY_CALL, KINDS, TOKYO, Animal, Dog, shown

import durable_queue
from durable_queue import DurableQueue, PayloadError, TaskContext, TaskFailedError, batched, task
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage

FOLDER, _, *COMMANDS = sys.argv[1:]
PROGRAM = secrets.token_hex()
IS_FIRST = COMMANDS[0].startswith("leave")


def receipt():
    return secrets.token_hex(4)


def declared(kind="", **options):
    return lambda function: task(type=f"{function.__name__} {kind}".strip(), retries=0, **options)(function)


@declared()
async def latch() -> None:
    if IS_FIRST:
        raise ConnectionError


@declared()
async def barrier() -> None:
    TaskContext.current().hand_off("outside")


@declared()
async def fail(reason=None):
    raise ValueError(reason)


@declared()
async def show_bare(value):
    return shown(value)


@declared(cache=True)
async def pay_bare(label, value):
    return receipt()


@declared(cache_by=lambda label, value: (label, shown(value)))
async def send_bare(label, value):
    return receipt()


@declared()
async def charge_bare(label, value):
    return receipt()


@declared()
async def gather(receipts: dict[str, str], _latch: None) -> dict[str, str]:
    return receipts


@declared()
async def make_animal() -> Animal:
    return Animal("Tom")


@declared()
async def make_dog() -> Dog:
    return DOG


@declared()
async def charge_mixed(label: str, animals: list[Animal], best: Animal | None, at: datetime) -> str:
    return receipt()


def functions_for(kind, value, made, taken):
    """Declare the functions that make and take one kind of value."""

    @declared(kind)
    async def make() -> made:
        return value

    @declared(kind)
    async def make_bare():
        return value

    @declared(kind, cache=True)
    async def make_cached() -> made:
        return value

    @declared(kind, cache=True)
    async def make_bare_cached():
        return value

    @declared(kind)
    async def show(value: taken) -> str:
        return shown(value)

    @declared(kind, version=1 if IS_FIRST else 2, migrate=lambda payload, _: dict(payload))
    async def show_migrated(value: taken) -> str:
        return shown(value)

    @declared(kind)
    async def pass_on(value: taken) -> taken:
        return value

    @declared(kind)
    async def parent(waits_for: list[str]) -> tuple[made, taken, made]:
        child = make.bind().options(depends_on=waits_for, key=f"{kind} after {waits_for}")
        return value, child.output, fail.bind().options(key="fail").output_or(value)

    @declared(kind)
    async def with_step() -> str:
        stored = await TaskContext.current().step("make", lambda: value if IS_FIRST else "again")
        await latch()
        return shown(stored)

    @declared(kind)
    def with_marker() -> made:
        with closing(sqlite3.connect(Path(FOLDER, "values.db"), timeout=60)) as db, db:
            db.execute("PRAGMA synchronous = OFF")
            SqliteEffects(db).done(TaskContext.current(), result=value)
        raise ConnectionError

    @declared(kind)
    async def hand_off() -> made:
        TaskContext.current().hand_off("outside")

    @declared(kind, cache=True)
    async def pay(label: str, value: taken) -> str:
        return receipt()

    @declared(kind, cache="arguments")
    async def pay_by_arguments(label: str, value: taken) -> str:
        return receipt()

    @declared(kind, cache=True)
    @batched(10)
    async def pay_together(values: list[taken], label: str) -> list[str]:
        return [receipt() for _ in values]

    @declared(kind, cache_by=lambda label, value: (label, shown(value)))
    async def send(label: str, value: taken) -> str:
        return receipt()

    @declared(kind, cache_by=lambda label: (label, value))
    async def send_by_constant(label: str) -> str:
        return receipt()

    @declared(kind)
    async def charge(label: str, value: taken) -> str:
        return receipt()

    @declared(kind)
    async def lose_answer(label: str, value: taken) -> str:
        raise TimeoutError(TaskContext.current().idempotency_key)

    job = make_dataclass("Job", [("value", taken)], namespace={"task_type": f"job {kind}"})
    return SimpleNamespace(locals())


ALL = [functions_for(kind, *rest) for kind, rest in KINDS.items()]


def labelled(places_of, chosen=IN_EVERY_CALL, *, others=0):
    """Return what `places_of` has for each kind, by label. Those that are not chosen get only its first few places."""
    return {
        f"{place}: {of.kind}": one
        for of in ALL
        for place, one in list(places_of(of).items())[: None if of.kind in chosen else others]
    }


def functions(for_all=(), for_chosen=(), chosen=IN_EVERY_CALL):
    """Return the task functions with these names. To register all would take seconds."""
    found = [
        latch,
        barrier,
        fail,
        show_bare,
        pay_bare,
        send_bare,
        charge_bare,
        gather,
        make_animal,
        make_dog,
        charge_mixed,
    ]
    for of in ALL:
        names = [*for_all, *for_chosen] if of.kind in chosen else for_all
        found += [getattr(of, name) for name in names]
    return found


def bound(calls):
    """Return the calls that 0.9.0 accepts. It takes an instance of a subclass only as an output."""
    return {
        label: call(label) for label, call in calls.items() if "subclass" not in label or "output" in label
    }


def storage(name):
    return SqliteQueueStorage(Path(FOLDER, f"{name}.db"), synchronous="NORMAL", shared=name == "values")


@asynccontextmanager
async def opened(name, tasks=()):
    async with storage(name) as store, DurableQueue(store, tasks=tasks, start=False) as queue:
        yield queue


async def enqueue_each(queue, calls, options=lambda _: {}):
    """Return the ids of the calls that are not refused. Each call is given as a function of its label."""
    ids = dict.fromkeys(calls)

    async def enqueue(label):
        try:
            ids[label] = await queue.enqueue(calls[label](label), name=label, **options(label))
        except PayloadError, TypeError:
            del ids[label]

    await asyncio.gather(*map(enqueue, calls))
    return ids


async def results_of(queue, ids):
    """Return the results of some tasks, and for one that has none the reason."""

    async def result(task_id):
        try:
            return shown(await queue.result(task_id))
        except (TaskFailedError, PayloadError) as error:
            return f"failed: {error}"

    await queue.drain()
    return dict(zip(ids, await asyncio.gather(*map(result, ids.values())), strict=True))


def once(function):
    """Return the output of one task, which all calls of this program share."""
    return function.bind().options(key=f"{PROGRAM} {id(function)}").output


# Values in every place


@asynccontextmanager
async def opened_for_values():
    names = "make_bare", "pass_on", "show_migrated", "parent", "with_step", "with_marker", "hand_off"
    async with opened("values", functions(["make", "show"], names, EVERYWHERE)) as queue:
        for of in ALL:
            if of.kind in EVERYWHERE:
                queue.register(of.job, lambda job, _: shown(job.value))
        yield queue


async def leave_values():
    def later(call, **options):
        return call.options(depends_on=[closed], **options)

    def places_of(of):
        def waiting_maker():
            return later(of.make.bind(), key=f"{of.kind} after {[closed]}").output

        return {
            "argument": lambda _: later(of.show.bind(of.value)),
            "output": lambda _: later(of.show.bind(once(of.make))),
            "bare output": lambda _: later(of.show.bind(once(of.make_bare))),
            "waiting maker": lambda _: of.show.bind(waiting_maker()),
            "waiting bare maker": lambda _: of.show.bind(later(of.make_bare.bind()).output),
            "outputs for bare": lambda _: show_bare.bind(
                [once(of.make), waiting_maker(), {"$py.tuple": [1]}]
            ),
            "result": lambda _: of.make.bind(),
            "bare result": lambda _: of.make_bare.bind(),
            "passed on": lambda _: later(of.show.bind(of.pass_on.bind(once(of.make)).output)),
            "waiting to pass on": lambda _: of.show.bind(later(of.pass_on.bind(once(of.make))).output),
            "default": lambda _: later(of.show.bind(fail.bind().options(key="fail").output_or(of.value))),
            "migrated": lambda _: later(of.show_migrated.bind(of.value)),
            "task class": lambda _: of.job(of.value),
            "completed parent": lambda _: of.parent.bind([]),
            "waiting parent": lambda _: of.parent.bind([closed]),
            "step": lambda _: of.with_step.bind(),
            "marker": lambda _: of.with_marker.bind(),
            "hand-off": lambda _: of.hand_off.bind(),
        }

    async def report(task_id, value):
        try:
            await queue.complete_hand_off(task_id, reference="outside", result=value)
        except PayloadError:
            await queue.cancel(task_id)
            await queue.delete(task_id)

    async with opened_for_values() as queue:
        closed = await queue.enqueue(barrier.bind(), name="closed")
        calls = labelled(places_of, EVERYWHERE, others=2)
        ids = await enqueue_each(
            queue, calls, lambda label: {"depends_on": [closed] * ("task class" in label)}
        )
        await queue.start()
        await queue.drain()
        await asyncio.gather(
            *(report(id_, of.value) for of in ALL if (id_ := ids.get(f"hand-off: {of.kind}")))
        )


async def records():
    async with opened("values") as queue:
        return {one.name: shown([one.payload, one.result]) for one in await queue.get_tasks() if one.name}


async def finish_values():
    async with opened_for_values() as queue:
        ids = {one.name: one.id for one in await queue.get_tasks() if one.name}
        await queue.start()
        await queue.complete_hand_off(ids.pop("closed"), reference="outside")
        await asyncio.gather(
            *(queue.retry(ids[label]) for label in ids if label.startswith(("step", "marker")))
        )
        return await results_of(queue, ids)


# Cached calls

CACHED = functions(
    ["pay", "send"],
    [
        "make",
        "make_bare",
        "make_cached",
        "make_bare_cached",
        "pay_by_arguments",
        "pay_together",
        "send_by_constant",
    ],
)


def cached_calls(of):
    return {
        "cache": lambda label: of.pay.bind(label, of.value),
        "cache_by": lambda label: of.send.bind(label, of.value),
        "cached output": lambda label: of.pay.bind(label, of.make_cached.bind().output),
        "cache_by constant": of.send_by_constant.bind,
        "arguments": lambda label: of.pay_by_arguments.bind(label, of.value),
        "batch": lambda label: of.pay_together.bind(of.value, label),
        "bare cached output": lambda label: of.pay.bind(label, of.make_bare_cached.bind().output),
        "cached output for bare": lambda label: pay_bare.bind(label, of.make_cached.bind().output),
        "output": lambda label: of.pay.bind(label, once(of.make)),
        "bare output": lambda label: of.pay.bind(label, once(of.make_bare)),
        "output for bare": lambda label: pay_bare.bind(label, once(of.make)),
        "bare output for bare": lambda label: pay_bare.bind(label, once(of.make_bare)),
        "cache_by output": lambda label: of.send.bind(label, once(of.make)),
        "cache_by bare output": lambda label: of.send.bind(label, once(of.make_bare)),
        "cache_by output for bare": lambda label: send_bare.bind(label, once(of.make)),
    }


async def pay():
    async with opened("cache", CACHED) as queue:
        ids = await enqueue_each(queue, labelled(cached_calls, others=2))
        await queue.start()
        return await results_of(queue, ids)


leave_cache = pay


DIRECT = functions([], ["pay", "send", "pay_by_arguments", "pay_together"])


def direct_calls():
    places = "cache:", "cache_by:", "arguments:", "batch:"
    return bound({label: call for label, call in labelled(cached_calls).items() if label.startswith(places)})


def pay_each():
    calls = direct_calls()
    results = durable_queue.run_each(calls.values(), storage("each"), tasks=DIRECT)
    return dict(zip(calls, results, strict=True))


leave_each = pay_each


def forget():
    """Forget the calls, and return their receipts when they are made again."""
    durable_queue.forget(direct_calls().values(), storage("each"), tasks=DIRECT)
    return pay_each()


# Keys and runs


def plain_calls(of):
    return {
        "argument": lambda label: of.charge.bind(label, of.value),
        "output": lambda label: of.charge.bind(label, of.make.bind().output),
        "default": lambda label: of.charge.bind(label, fail.bind().output_or(of.value)),
        "output for bare": lambda label: charge_bare.bind(label, of.make.bind().output),
    }


async def enqueue_keyed(*, cancels=False):
    async with opened("keys", functions(["charge"], ["make"])) as queue:
        calls = labelled(plain_calls, others=1)
        ids = await enqueue_each(queue, calls, lambda label: {"key": label, "group": "keyed"})
        if cancels:
            await queue.cancel_group("keyed")
        statuses = {one.id: one.status.value for one in await queue.get_tasks()}
        return {label: statuses[task_id] for label, task_id in ids.items()}


leave_keys = partial(enqueue_keyed, cancels=True)


def stored_calls(name):
    async def read():
        async with opened(name) as queue:
            return {one.payload["label"]: one for one in await queue.get_tasks() if "label" in one.payload}

    return asyncio.run(read())


def run(shape):
    """Return the receipts that the run of a call or of a list has got so far."""
    calls = bound(labelled(plain_calls))
    dog, animal = make_dog.bind(), make_animal.bind()
    calls["mixed"] = charge_mixed.bind(
        "mixed", [dog.output, animal.output, Animal("Kit")], animal.output, EVENING
    )
    if shape == "list":
        root = [*calls.values(), dog, animal, latch.bind()]
    else:
        root = gather.bind({label: call.output for label, call in calls.items()}, latch.bind().output)
    try:
        results = durable_queue.run(root, storage(shape), tasks=functions([], ["make", "charge"]))
    except TaskFailedError:
        return {label: one.result for label, one in stored_calls(shape).items()}
    return dict(zip(calls, results[:-3], strict=True)) if shape == "list" else results


leave_call = finish_call = partial(run, "call")
leave_list = finish_list = partial(run, "list")


def lose_answers():
    """Run another list than the last program, in which the same calls fail. Return their idempotency keys."""
    calls = labelled(
        lambda of: {
            "argument": lambda label: of.lose_answer.bind(label, of.value),
            "output": lambda label: of.lose_answer.bind(label, of.make_cached.bind().output),
        }
    )
    tasks = functions([], ["make_cached", "lose_answer"])
    with suppress(TaskFailedError):
        durable_queue.run([fail.bind(PROGRAM), *bound(calls).values()], storage("answers"), tasks=tasks)
    return {label: one.last_failure.error for label, one in stored_calls("answers").items()}


leave_answers = lose_answers


# Times that 0.9.0 has confused


@declared(cache_by=lambda at: at.date())
async def by_day(at: datetime) -> str:
    return receipt()


@declared(cache_by=lambda at: f"{at}")
async def by_text(at: datetime) -> str:
    return receipt()


@declared(cache=True)
async def by_arguments(at: datetime) -> str:
    return receipt()


async def call_at(**times):
    """Return the receipts of each function, which is called with one time after the other."""
    tasks = by_day, by_text, by_arguments
    async with opened("times", tasks) as queue:
        await queue.start()
        return {
            one.__name__: {
                name: await queue.result(await queue.enqueue(one.bind(at))) for name, at in times.items()
            }
            for one in tasks
        }


NEXT_EVENING = EVENING + timedelta(days=1)
leave_times = partial(call_at, first=EVENING)
later_times = partial(
    call_at,
    next=NEXT_EVENING,
    first=EVENING,
    next_in_tokyo=NEXT_EVENING.astimezone(TOKYO),
    next_again=NEXT_EVENING,
)


async def leave_waiting():
    """Leave a call that has completed, and a waiting task for the same call."""
    async with opened("waiting", [by_text]) as queue:
        await queue.start()
        sent = await queue.result(await queue.enqueue(by_text.bind(EVENING)))
    async with opened("waiting", [by_text]) as queue:
        await queue.enqueue(by_text.bind(EVENING))
    return sent


async def finish_waiting():
    async with opened("waiting", [by_text]) as queue:
        [waiting] = await queue.get_tasks(status="pending")
        await queue.start()
        return [await queue.result(one) for one in (waiting.id, await queue.enqueue(by_text.bind(EVENING)))]


async def call_bare(value):
    async with opened("bare", [pay_bare]) as queue:
        await queue.start()
        return await queue.result(await queue.enqueue(pay_bare.bind("label", value)))


leave_bare = partial(call_bare, "2030-01-31")
bare_date = partial(call_bare, date(2030, 1, 31))

if __name__ == "__main__":
    logging.disable()
    print(json.dumps(durable_queue.__file__))
    for command in COMMANDS:
        answer = globals()[command]()
        print(json.dumps(asyncio.run(answer) if asyncio.iscoroutine(answer) else answer))
