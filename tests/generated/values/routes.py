"""Sends the value of each case along some routes of a real queue, and judges what arrives."""

import random
import re
from collections import Counter
from dataclasses import dataclass, field
from itertools import batched

from durable_queue import DurableQueue, PayloadError, RetryPolicy, TaskStatus
from durable_queue.encryption import Keys, new_key
from tests.generated.values.functions import functions_of
from tests.generated.values.oracle import portrait

ROUTES = {
    "argument": (["take"], lambda f, value, _: f.take.bind(value)),
    "result": (["make"], lambda f, *_: f.make.bind()),
    "output": (["make", "take"], lambda f, *_: f.take.bind(f.make.bind().output)),
    "output for another annotation": (
        ["make", "take_other"],
        lambda f, *_: f.take_other.bind(f.make.bind().output),
    ),
    "output in a container": (
        ["make", "take_inside"],
        lambda f, *_: f.take_inside.bind({"outputs": [(1, f.make.bind().output)]}),
    ),
    "result of a parent": (["make", "parent"], lambda f, *_: f.parent.bind()),
    "output of a parent": (["make", "parent", "take"], lambda f, *_: f.take.bind(f.parent.bind().output)),
    "step": (["step"], lambda f, *_: f.step.bind(first_fails=False)),
    "step in a second attempt": (["step"], lambda f, *_: f.step.bind(first_fails=True)),
    "marker": (["mark"], lambda f, _, database: f.mark.bind(database)),
    "hand-off": (["hand_off"], lambda f, *_: f.hand_off.bind()),
}
"""The functions that each needs, and its call, given the functions, the value and the address of the database."""

_GIVE_THE_VALUE = ("result", "result of a parent", "marker", "hand-off")
"""The result of any other route is the portrait of what its function has got."""

_NEED_THE_QUEUE = ("step", "hand_off")
"""These functions cannot run in a pool."""

_TWICE = RetryPolicy.fixed(max_attempts=2, delay=0)


@dataclass
class Report:
    """How often each route has delivered and refused a value, the kinds that have arrived, and what broke the law."""

    arrived: Counter = field(default_factory=Counter)
    refused: Counter = field(default_factory=Counter)
    kinds: set = field(default_factory=set)
    faults: list = field(default_factory=list)

    def judge(self, case, route, expected, outcome):
        """Take the portrait of what has arrived, or an error."""
        if outcome == expected:
            self.arrived[route] += 1
            self.kinds |= case.kinds
        elif _is_fair_refusal(case, route, outcome):
            self.refused[route] += 1
        else:
            self.faults.append(
                f"seed {case.seed}, {route}: {case.value!a}\n  declared: {case.declared}\n  other: {case.other}\n"
                f"  expected: {expected}\n  found:    {outcome!a}"
            )


def _is_fair_refusal(case, route, outcome):
    if route == "registration":
        return "that tell them apart" in str(outcome)
    # A function that is declared to return a float may return an int, but a type checker refuses such a call too.
    if re.search(r"this output is of type .*\bfloat\b.*An output is not converted", str(outcome)):
        return isinstance(outcome, PayloadError)
    is_owed = case.is_promised and (case.is_admitted or route.startswith("step"))
    return isinstance(outcome, PayloadError) and not is_owed


async def send(seeds, database, *, routes=3, libraries=(), run_in="thread", is_encrypted=False):
    """Return the report on some cases, of which each takes a number of routes."""
    report = Report()
    for some in batched(seeds, 100, strict=False):
        with database() as open_storage:
            address = [str(open_storage.args[0]), open_storage.keywords.get("schema")]
            keys = Keys([new_key()]) if is_encrypted else None
            async with (
                open_storage() as storage,
                DurableQueue(storage, encryption=keys, max_concurrent_tasks=2) as queue,
            ):
                sent = []
                for seed in some:
                    chosen = random.Random(f"routes {seed}").sample(list(ROUTES), routes)
                    sent += await _enqueue(queue, *functions_of(seed, libraries), chosen, run_in, address)
                await queue.drain()
                for case, route, expected, task_id in sent:
                    is_stored = not isinstance(task_id, Exception)
                    outcome = await _or_error(_outcome(queue, case, route, task_id)) if is_stored else task_id
                    report.judge(case, route, expected, outcome)
    return report


async def _or_error(awaitable):
    try:
        return await awaitable
    except Exception as error:  # noqa: BLE001 - judged like any outcome
        return error


async def _enqueue(queue, case, functions, routes, run_in, address):
    """Return for each route the case, its name, the portrait of the value, and the id of the task or an error."""

    async def enqueue(route):
        call = ROUTES[route][1](functions, case.value, address)
        return await queue.enqueue(call, group=f"{case.seed} {route}", retry_policy=_TWICE)

    expected = portrait(case.value)
    try:
        for role in sorted({role for route in routes for role in ROUTES[route][0]}):
            queue.register(getattr(functions, role), run_in="thread" if role in _NEED_THE_QUEUE else run_in)
    except TypeError as error:
        return [(case, "registration", expected, error)]
    return [(case, route, expected, await _or_error(enqueue(route))) for route in routes]


async def _outcome(queue, case, route, task_id):
    if route == "hand-off":
        await queue.complete_hand_off(task_id, reference="reference", result=case.value)
    if (await queue.get_task(task_id)).status is TaskStatus.COMPLETED:
        try:
            result = await queue.result(task_id)
        except PayloadError as error:
            # A parent passes the stored result of its child on, so only its reader can find that it does not fit.
            return error if route == "result of a parent" else f"stored, but not readable: {error}"
        return portrait(result) if route in _GIVE_THE_VALUE else result
    for task in await queue.get_tasks(group=f"{case.seed} {route}"):
        if (failure := task.last_failure) and failure.cause_task_id is None:
            is_refusal = failure.error_type == "PayloadError"
            return PayloadError(failure.error) if is_refusal else f"{failure.error_type}: {failure.error}"
    return "has not ended"
