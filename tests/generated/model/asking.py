"""From a `Call` or a `Move` to what a program would write, and to what its oracle is told."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from unittest.mock import patch

from durable_queue import DurableQueue, DurableQueueError, TaskGraph
from durable_queue._engine.methods.operations import Reschedule
from durable_queue.submission import Submitter
from tests.generated.model.changes import Call, Move
from tests.generated.model.changing import ChangingOracle
from tests.generated.model.oracle import Item, RefusedError
from tests.generated.model.plans import Node, Plan
from tests.generated.model.sides import ELSEWHERE, KEYLESS, Side, Way
from tests.generated.model.stories import HOUR

WRONG = "ValueError or TypeError"

SUITS: dict[str, Callable[[Item], object]] = {
    "any": lambda item: True,
    "delayed": lambda item: item.is_active and item.due,
    "user": lambda item: item.is_active and item.inputs and not item.has_started,
    "parent": lambda item: item.is_active and item.children,
    "running": lambda item: item.status == "running",
    "retrying": lambda item: item.status == "retryScheduled",
    "held": lambda item: item.is_active and item.held,
    "expiring": lambda item: item.is_active and item.expires,
    "planned": lambda item: item.every,
    "throttled": lambda item: item.reason == "RetryAfter",
}
"""For each target of a `Move`, the tasks that it means."""


async def enqueue(side: Side, call: Call, plan: Plan, way: Way, *, is_stopped: bool) -> None:
    """Make a call with a deduplication key; the plan has only its node."""
    node = call.node
    task, options = side.tasks.alone(node), side.tasks.options(node) | {"name": node.name}
    if call.replace is not None:
        options["replace"] = call.replace
    if call.max_delay is not None:
        options["max_delay"] = call.max_delay
    # A replacing call needs the consumer lock, or a mailbox.
    needs_no_mailbox = is_stopped or not call.replace
    elsewhere = way == ELSEWHERE and (needs_no_mailbox or side.storage.consumer_mailbox is not None)

    if call.wrong:
        await _expect_refusal(side, partial(_wrong_call, side, call.wrong, task, options), way)
        return

    def expect(oracle: ChangingOracle) -> str:
        if call.replace:
            return oracle.replace(plan, call.max_delay, elsewhere=elsewhere, is_stopped=is_stopped)
        return oracle.enqueue(plan, elsewhere=elsewhere)[node.name]

    async def store(queue: DurableQueue) -> str:
        if call.replace is not None:
            return await queue.enqueue(task, **options)
        # The other steps of the walk use `enqueue` itself. A submission has to follow the same rules (S17.12).
        submitter = Submitter(queue)
        return await submitter.store(submitter.enqueue(task, options))

    await side.call(
        store,
        expect,
        ids=plan.generated_ids,
        is_enqueue=needs_no_mailbox,
        way=way,
        hear=lambda answer: call.replace and side.witness.hear(node.deduplication_key, node.secret, answer),
    )


def _wrong_call(side: Side, wrong: str, task: object, options: dict, queue: DurableQueue) -> Awaitable:
    if wrong == "enqueue_all":
        return queue.enqueue_all([task], replace=True)
    if wrong == "graph":
        graph = TaskGraph()
        graph.add(task, **options)
        return queue.enqueue_graph(graph)
    if wrong == "outputs":
        node = Node(name="user", type="function")
        task = side.tasks.alone(node, side.tasks.alone(node).output)
    changed = {
        "no key": {"deduplication_key": None},
        "only max_delay": {"replace": False, "max_delay": HOUR},
        "depends_on": {"depends_on": list(side.oracle.items)[-1:] or ["nobody"]},
    }
    return queue.enqueue(task, **options | changed.get(wrong, {}))


async def reschedule(side: Side, task_id: str, move: Move, extra_id: str, way: Way) -> None:
    """Move a task; an extra run gets `extra_id`, of hexadecimal digits, so that it has the same on each side."""
    at = None if move.delay is None else side.oracle.now + move.delay
    if move.wrong:
        wrong = {"nothing": {}, "two times": {"delay": HOUR, "run_at": side.oracle.now}}
        options = wrong.get(move.wrong, {"delay": timedelta(hours=-1), "priority": move.priority})
        await _expect_refusal(side, lambda queue: queue.reschedule(task_id, **options), way)
        return
    options = {"run_at": at} if move.is_run_at else {"delay": move.delay}
    refuses_copy = way == KEYLESS and await side.secrecy.refuses_keyless_copy(side.storage.inner, task_id)

    def expect(oracle: ChangingOracle) -> str:
        moved = oracle.reschedule(task_id, at, move.priority, extra_id)
        if moved == extra_id and refuses_copy:
            raise RefusedError("EncryptionError")
        return moved

    decide = Reschedule.decide
    with patch.object(
        Reschedule, "decide", lambda self, tx, *_: decide(self, tx, lambda _: bytes.fromhex(extra_id))
    ):
        await side.call(
            lambda queue: queue.reschedule(task_id, priority=move.priority, **options),
            expect,
            way=way,
        )


async def _expect_refusal(side: Side, ask: Callable[[DurableQueue], Awaitable], way: Way) -> None:
    async def refused(queue: DurableQueue) -> object:
        try:
            return await ask(queue)
        except DurableQueueError:
            raise
        except (ValueError, TypeError):
            return WRONG

    await side.call(refused, lambda _: WRONG, ids=["unused", "unused too"], way=way)
