"""Tell a story to a queue, finish its roots as `explain` advises, and compare them with their plain calls."""

import asyncio
import inspect
import itertools
from collections import defaultdict
from contextlib import AsyncExitStack
from datetime import timedelta
from typing import NamedTuple

from durable_queue import (
    DependencyFailurePolicy,
    DurableQueue,
    MemoryQueueStorage,
    TaskStateError,
    TaskStatus,
    task,
)
from durable_queue.serialization import make_converter
from durable_queue.testing import WRITES, FlakyStorage, crash
from tests.core.engine.common import settle
from tests.generated.model.databases import Database
from tests.generated.model.sides import Clock
from tests.generated.model.trees.handlers import Handlers, Run
from tests.generated.model.trees.log import Log
from tests.generated.model.trees.programs import DELAY
from tests.generated.model.trees.stories import CHANGES, ON_GROUPS, ON_ROOTS, Event, Story
from tests.helpers import settling

DEADLINE = 60
"""The real seconds after which a story hangs."""

CAN_INTERRUPT = "interrupt" in inspect.signature(DurableQueue.hold).parameters
"""Release 0.3.0 cannot. The stories run against it too, to show that they find its faults."""

_CONVERTER = make_converter()


class Outcome(NamedTuple):
    """What has happened in a story, and the laws that did not hold."""

    story: Story
    lines: list[str]
    broken: set[str]

    def __str__(self) -> str:
        head = f"Story {self.story.seed}, with {self.story.slots} slots:"
        return "\n".join([head, str(self.story.program), "", *self.lines])


def tell(story: Story, database: Database) -> Outcome:
    """Tell a story on a new store."""
    with database() as open_storage:
        return settling.run(_Telling(story, open_storage).tell())


class _Telling:
    def __init__(self, story: Story, open_storage) -> None:
        self._story, self._program, self._open_storage = story, story.program, open_storage
        self._log = Log()
        self._handlers = Handlers(story.program, self._log)
        self._clock = Clock()
        self._ids = (f"t{number:03}" for number in itertools.count(1))
        self._opened = AsyncExitStack()
        self._second = None
        self._roots: dict[str, list[str]] = defaultdict(list)
        self._holds: list[dict[str, str]] = []
        # For the laws about starts: the roots that must rest, and what the others have to wait for.
        self._cancelled, self._held = set(), set()
        self._not_before, self._behind = {}, {}
        self._own_times = {}
        self._on_their_own: set[str] = set()
        """The calls that have started or got a time of their own, and so do not move with their root."""
        self._hits: set[str] = set()

        @task
        async def clean_up(job: str) -> None:
            await self._judge_cleanup(job)

        self._clean_up = clean_up

    async def tell(self) -> Outcome:
        try:
            async with asyncio.timeout(DEADLINE):
                await self._start()
                await self._fill_cache()
                for event in self._story.events:
                    await self._happen(event)
                    await self._rest()
                await self._finish()
        except Exception as error:  # noqa: BLE001 - it is reported with its story
            self._log.breach(f"{type(error).__name__} is raised", str(error))
        outcome = Outcome(self._story, list(self._log.lines), set(self._log.broken))
        await self._kill()
        return outcome

    # The queues

    def _new_queue(self, storage) -> DurableQueue:
        return DurableQueue(
            storage,
            tasks=[*self._handlers.functions.values(), self._clean_up],
            clock=self._clock,
            max_concurrent_tasks=self._story.slots,
            max_interruptions=None,
            id_generator=self._ids.__next__,
            converter=_CONVERTER,
        )

    async def _start(self) -> None:
        self._storage = FlakyStorage(await self._opened.enter_async_context(self._open_storage()))
        self._queue = self._new_queue(self._storage)
        self._handlers.is_ending = False
        await self._queue.start()

    async def _fill_cache(self) -> None:
        self._handlers.is_filling_cache = True
        for call in self._handlers.earlier_calls():
            await self._queue.result(task_id := await self._queue.enqueue(call))
            await self._queue.delete(task_id)
        self._handlers.is_filling_cache = False

    async def _kill(self) -> None:
        self._handlers.is_ending = True
        await crash(self._queue)
        await settle()
        await self._opened.aclose()
        self._second = None

    async def _stop(self) -> None:
        self._handlers.is_ending = True
        stopping = asyncio.ensure_future(self._queue.stop(grace=0))
        await settle()
        # What is left was lingering already, and a stop waits for that.
        for step in self._handlers.waiting.values():
            step.set()
        await stopping
        self._handlers.is_ending = False
        await self._queue.start()

    async def _kill_while_writing(self, which: int) -> None:
        """Let a handler end, and kill the queue before the first or second write that follows."""
        known = len(self._handlers.completed)
        self._storage.fail(WRITES, nth=1 + which % 2, times=10**6)
        self._handlers.proceed(which // 2)
        await settle()
        for run in self._handlers.completed[known:]:
            if (await self._storage.inner.get(run.task_id)).status is not TaskStatus.COMPLETED:
                self._handlers.completed.pop()
        await self._kill()
        await self._start()

    async def _ask(self, method: str, *arguments, is_elsewhere: bool = False, **options):
        """Call a method of a queue, and return its answer; None if it refuses a retry or a change."""
        shown = [repr(one) for one in arguments if isinstance(one, str)]
        shown += [f"{option}={value!r}" for option, value in options.items()]
        is_elsewhere &= not isinstance(self._storage.inner, MemoryQueueStorage)
        line = len(self._log.lines)
        self._log.say(f"  {'second' if is_elsewhere else 'queue'}.{method}({', '.join(shown)})")
        try:
            if is_elsewhere:
                answer = await self._ask_second(method, arguments, options)
            else:
                answer = await getattr(self._queue, method)(*arguments, **options)
        except TaskStateError as error:
            if method not in {"retry", "reschedule"} and "replace" not in options:
                raise
            self._log.lines[line] += f" is refused: {error}"
            return None
        self._log.lines[line] += f" -> {answer}"
        return answer

    async def _ask_second(self, method: str, arguments, options):
        if self._second is None:
            self._second = self._new_queue(await self._opened.enter_async_context(self._open_storage()))
            self._opened.push_async_callback(self._second.close)
        asking = asyncio.ensure_future(getattr(self._second, method)(*arguments, **options))
        while not asking.done():
            await asyncio.wait([asking], timeout=0.002)
            self._clock.poll()
        # A poll that is under way may have looked before the commit.
        await settle()
        self._clock.poll()
        return asking.result()

    # The events

    async def _happen(self, event: Event) -> None:
        what, names, which, _ = event
        if what in {"enqueue", "enqueue behind", "chain"}:
            await self._enqueue(event)
        elif what == "clean up":
            for job in self._roots.get(names[0], [])[-1:]:
                self._log.say(f"{what} {names[0]}")
                options = {"depends_on": [job], "on_dependency_failure": DependencyFailurePolicy.RUN}
                await self._ask(
                    "enqueue", self._clean_up.bind(job), **options, is_elsewhere=event.is_elsewhere
                )
        elif what in ON_ROOTS:
            if ids := self._roots.get(names[0]):
                self._log.say(f"{what} {names[0]}")
                await self._operate(event, {names[0]}, task_id=ids[-1 - which % len(ids)])
        elif what in CHANGES:
            if ids := self._roots.get(names[0]):
                self._log.say(f"{what} {names[0]}")
                await (self._replace(event) if what == "replace" else self._move(event, ids[-1]))
        elif what in ON_GROUPS:
            self._log.say(f"{what} {names[0]}")
            members = {name for name in self._roots if self._program.nodes[name].group == names[0]}
            await self._operate(event, members, group=names[0])
        elif what == "proceed":
            if self._handlers.waiting:
                self._handlers.proceed(which)
        else:
            self._log.say(what)
            if what == "wait":
                self._clock.advance(DELAY)
            elif what == "stop":
                await self._stop()
            elif what == "kill while writing" and self._handlers.waiting:
                await self._kill_while_writing(which)
            else:
                await self._kill()
                await self._start()

    async def _enqueue(self, event: Event) -> None:
        names = event.names if event.what == "chain" else event.names[:1]
        nodes = [self._program.nodes[name] for name in names]
        if any(name in self._roots and not node.has_key for name, node in zip(names, nodes, strict=True)):
            return
        self._log.say(" ".join([event.what, *event.names]))
        is_first = [name not in self._roots for name in names]
        calls, options = [self._handlers.call(name) for name in names], {}
        if nodes[0].delay:
            options["delay"] = nodes[0].delay
            if is_first[0]:
                self._not_before[names[0]] = self._clock.now() + timedelta(seconds=nodes[0].delay)
        # A call that other trees need waits for no root: the program itself would have a cycle.
        if event.what == "enqueue behind" and event.names[1] in self._roots and not nodes[0].is_common:
            options["depends_on"] = self._roots[event.names[1]][-1:]
            if is_first[0]:
                self._behind[names[0]] = options["depends_on"][0]
        options["is_elsewhere"] = event.is_elsewhere
        if event.what == "chain" and not nodes[1].is_common:
            ids = await self._ask("enqueue_chain", calls, **options)
            if is_first[1]:
                self._behind[names[1]] = ids[0]
        else:
            ids = [await self._ask("enqueue", calls[0], **options)]
        for name, task_id in zip(names, ids, strict=False):
            # The holder of the key may be the successor that this call has spawned, which is judged as a spawn.
            is_successor = (await self._queue.get_task(task_id)).name is not None
            if not is_successor and task_id not in self._roots[name]:
                self._roots[name].append(task_id)

    async def _operate(self, event: Event, roots: set[str], **target: str) -> None:
        """Carry out an operator's event on the `target`, which is a task or a group and has these roots."""
        verb, way = event.what.removesuffix(" group"), {"is_elsewhere": event.is_elsewhere}
        if verb in {"ask", "cancel"}:
            # Half of the groups are only asked to stop.
            only_asks = verb == "ask" and not ("group" in target and event.which % 2)
            options = {"force": False} if only_asks else {}
            await self._ask("cancel_group" if "group" in target else "cancel", **target, **options, **way)
            self._cancelled |= roots
        elif verb in {"hold", "interrupt"}:
            options = {"interrupt": True} if verb == "interrupt" and CAN_INTERRUPT else {}
            await self._ask("hold", **target, **options, **way)
            self._holds.append(target)
            self._held |= roots
        elif verb == "release":
            await self._ask("release", **target, **way)
            # A group may have members in any tree.
            self._held -= self._held if "group" in target else roots
        elif verb == "fresh":
            await self._retry(target["task_id"], fresh=True, **way)
        else:
            await self._follow_advice(target["task_id"], **way)

    async def _move(self, event: Event, root_id: str) -> None:
        """Reschedule a root, or for one `which` in three another unfinished task."""
        active = await self._queue.get_tasks(status=[one for one in TaskStatus if not one.is_terminal])
        active = [record for record in active if "name" in record.payload]
        is_root = event.which % 3 > 0 or not active
        record = await self._queue.get_task(root_id) if is_root else active[-1 - event.which % len(active)]
        name, now = record.payload["name"], self._clock.now()
        options = {
            "start now": {"delay": 0},
            "put off": {"delay": 2 * DELAY},
            "move up": {"priority": record.priority + 1},
            "move down": {"priority": record.priority - 1},
        }[event.what]
        answer = await self._ask("reschedule", record.id, **options, is_elsewhere=event.is_elsewhere)
        has_no_time = record.status is TaskStatus.RUNNING or record.children or record.outlasts
        if (answer is None) != bool(record.status.is_terminal or ("delay" in options and has_no_time)):
            self._log.breach("a move is wrongly refused or accepted", name)
        if answer is None or "delay" not in options:
            return
        at = now + timedelta(seconds=options["delay"])
        # A retry drops the time of a task that has started (S6.7).
        self._own_times[record.id] = None if record.started_at else at
        for root in self._roots:
            if name in self._program.below([root]):
                self._not_before.pop(root, None)
        if name not in self._roots:
            self._on_their_own.add(name)
        calls = self._program.below([name])
        if calls.isdisjoint(self._on_their_own) and not any(
            self._program.nodes[one].delay for one in calls - {name}
        ):
            self._not_before[name] = at

    async def _replace(self, event: Event) -> None:
        """Ask for a root again, to start at once. The arguments stay, because a name has one plain result."""
        name = event.names[0]
        node = self._program.nodes[name]
        # A successor that it spawns is another call under the same key.
        has_successor = any(self._program.nodes[one].deduplication_key == name for one in node.spawns)
        if node.deduplication_key and not node.inputs and not has_successor:
            call = self._handlers.call(name)
            if task_id := await self._ask("enqueue", call, replace=True, is_elsewhere=event.is_elsewhere):
                self._own_times[task_id] = None
                self._roots[name] += [] if task_id in self._roots[name] else [task_id]

    async def _follow_advice(self, task_id: str, **way) -> bool:
        """Make the retries that `explain` advises, and return whether one was accepted."""
        advice = await self._queue.explain(task_id)
        if advice.fresh_retry:
            return await self._retry(advice.fresh_retry, fresh=True, **way)
        return any([await self._retry(one, **way) for one in advice.retries])

    async def _retry(self, task_id: str, **options) -> bool:
        record = await self._queue.get_task(task_id)
        if options.get("fresh") and record.status in {TaskStatus.FAILED, TaskStatus.CANCELLED}:
            self._handlers.allow_repeat(record.payload["name"])
        if await self._ask("retry", task_id, **options) is None:
            return False
        # Which trees a retry reaches is one of our rules, so no root has to rest any longer.
        self._cancelled, self._held = set(), set()
        was_cancelled = record.last_failure and record.last_failure.error_type == "TaskCancelledError"
        if was_cancelled and not (record.is_owned and record.cancelled_with_parent):
            # The one retry that means "now" (S6.7).
            self._own_times[task_id] = None
            self._not_before.pop(record.payload["name"], None)
        return True

    # The laws

    async def _rest(self) -> None:
        """Wait until the queue has done what it can, and judge the handlers that have started."""
        await settle()
        if self._program.has_cache:
            await self._note_hits()
        for record in await self._queue.get_tasks():
            self._own_times.setdefault(record.id, None if record.has_turn_time else record.next_attempt_at)
        while self._handlers.started:
            run = self._handlers.started.pop(0)
            self._on_their_own.add(run.name)
            if self._clock.now() < (self._own_times.get(run.task_id) or self._clock.now()):
                self._log.breach("a call starts before its own time", run.label)
            for root in self._roots:
                if run.name in self._program.only_for(root):
                    await self._judge_start(run.label, root)

    async def _note_hits(self) -> None:
        """Count each hit as a start, because it has to wait for all that a handler waits for."""
        for record in await self._queue.get_tasks(status=TaskStatus.COMPLETED):
            if record.skipped and record.id not in self._hits:
                self._hits.add(record.id)
                name = record.payload["name"]
                run = Run(name, name + record.payload["making"], record.id)
                self._log.say(f"    {run.label} ({record.id[:8]}) is a hit")
                self._handlers.started.append(run)

    async def _judge_start(self, label: str, root: str) -> None:
        is_early = self._clock.now() < self._not_before.get(root, self._clock.now())
        if root in self._behind:
            is_early |= (await self._queue.get_task(self._behind[root])).status is not TaskStatus.COMPLETED
        for is_broken, law in (
            (root in self._cancelled, "a call starts after the cancel of its root"),
            (root in self._held, "a call starts while its root is held"),
            (is_early, "a call starts before the turn of its root"),
        ):
            if is_broken:
                self._log.breach(law, f"{label} of {root}")

    async def _judge_cleanup(self, job: str) -> None:
        records = {record.id: record for record in await self._queue.get_tasks()}
        self._log.say(f"    the cleanup of {job[:8]} starts")
        if records[job].status is TaskStatus.COMPLETED:
            return
        tree = [records[job]]
        for record in tree:
            below = map(records.get, record.output_ids)
            tree += [one for one in below if one.is_owned or one.status is not TaskStatus.COMPLETED]
            is_due = (record.next_attempt_at or self._clock.now()) <= self._clock.now()
            is_ready = record.status is TaskStatus.PENDING and is_due and not record.held
            if is_ready or record.status is TaskStatus.RUNNING:
                self._log.breach("a cleanup starts while its job works", record.payload["name"])

    async def _work_off(self) -> None:
        """Let all handlers end and all delays pass."""
        while True:
            await self._rest()
            if self._handlers.waiting:
                self._handlers.proceed(len(self._log.lines))
                continue
            now = self._clock.now()
            active = await self._queue.get_tasks(status=[one for one in TaskStatus if not one.is_terminal])
            if not any(record.next_attempt_at and record.next_attempt_at > now for record in active):
                return
            self._log.say("wait")
            self._clock.advance(DELAY)

    async def _all_roots(self) -> list[tuple[str, str]]:
        """Return the name and id of each task that was enqueued or spawned."""
        spawned = [(record.name, record.id) for record in await self._queue.get_tasks() if record.name]
        return [(name, task_id) for name, ids in self._roots.items() for task_id in ids] + spawned

    async def _check_lists(self) -> None:
        """Compare the list of each tree with what its root needs at any depth."""
        records = {record.id: record for record in await self._queue.get_tasks()}
        for name, root in await self._all_roots():
            needed = [root]
            for task_id in needed:
                needed += records[task_id].output_ids.intersection(records).difference(needed)
            listed = [record.id for record in await self._queue.get_tasks(tree=root)]
            if listed != [task_id for task_id in records if task_id in needed]:
                self._log.breach("a tree is listed wrongly", name)

    async def _finish(self) -> None:
        self._log.say("the end: release everything, and retry as advised")
        self._held = set()
        for target in self._holds:
            await self._ask("release", **target)
        await self._work_off()
        await self._check_lists()
        # Each passing failure may need a round of its own. The advice is given up after two that achieve nothing.
        progress = []
        while len(progress) < 3 or progress[-3] != progress[-1]:
            completed = await self._queue.get_tasks(status=TaskStatus.COMPLETED)
            progress.append((len(completed), self._handlers.failures.total()))
            advised = False
            for _name, task_id in await self._all_roots():
                if await self._follow_advice(task_id):
                    advised = True
                    await self._work_off()
            if not advised:
                break
        await self._judge_results()

    async def _judge_results(self) -> None:
        roots = await self._all_roots()
        for record in await self._queue.get_tasks(type=self._clean_up):
            if record.status is not TaskStatus.COMPLETED:
                self._log.breach("a cleanup never runs", str(await self._queue.explain(record.id)))
        for name, task_id in roots:
            told = await self._queue.explain(task_id)
            if told.status is not TaskStatus.COMPLETED:
                law = (
                    "the advice does not complete a root" if told.status.is_terminal else "a root never ends"
                )
                self._log.breach(law, f"{name}: {told}")
                return
            if (result := await self._queue.result(task_id)) != (plain := self._program.plain_result(name)):
                self._log.breach("a result differs", f"{result} instead of {plain}")
        for name in sorted(self._program.below(self._roots, spawns=True)):
            for spawned in set(self._program.nodes[name].spawns) - dict(roots).keys():
                self._log.breach("a spawn is lost", f"{spawned} of {name}")
