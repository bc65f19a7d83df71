"""The task functions of a program. Its handlers wait for the story, and note a leaf that runs twice."""

import asyncio
import itertools
from collections import Counter
from typing import Any, NamedTuple

from durable_queue import TaskContext, task
from tests.generated.model.trees.cached import cached_function
from tests.generated.model.trees.log import Log
from tests.generated.model.trees.programs import DEFAULT, Program, Use


class Run(NamedTuple):
    """A handler at work. Runs with the same `label` do the same work, even as different tasks."""

    name: str
    label: str
    task_id: str


class Handlers:
    """Makes the calls of a program, and runs them.

    Attributes:
        functions: the task functions, by whether they are cached. Each takes the name of a call.
        waiting: the handlers that wait for `proceed`.
        started: the runs that the story has not looked at yet.
        completed: the leaves that have returned their result.
        failures: how many of its passing failures each call has had.
        is_ending: whether the queue is being stopped or killed, so that no handler may linger.
        is_filling_cache: whether the story has not begun, so that a handler returns at once.
    """

    def __init__(self, program: Program, log: Log) -> None:
        self._program, self._log = program, log
        self.waiting: dict[Run, asyncio.Event] = {}
        self.started: list[Run] = []
        self.completed: list[Run] = []
        self.is_ending = self.is_filling_cache = False
        self.failures = Counter()
        self._makings = itertools.count(1)
        self._inputs_by_key: dict[str, list] = {}
        nodes = program.nodes
        # A deduplication key is free after its task has ended, so the next use is a new enqueue.
        self._repeatable = program.below(name for name, node in nodes.items() if node.deduplication_key)
        # A task with a key keeps the inputs that it was stored with, while its siblings get new ones.
        keyed = [node for node in nodes.values() if node.has_key and not node.is_common]
        taken = Counter(use.name for node in nodes.values() for use in node.uses)
        kept = program.below(use.name for node in keyed for use in node.inputs)
        self._made_anew = {name for name in kept if taken[name] > 1}

        @task
        async def work(name: str, making: str, inputs: list[Any]) -> Any:
            return await self.work(name, making, inputs)

        self.functions = {False: work}
        if program.has_cache:
            self.functions[True] = cached_function(self, has_cache_by=program.has_cache_by)

    def call(self, name: str, making: str = "", made: dict | None = None):
        """Return a call with its inputs.

        Args:
            name: that of the node.
            making: tells apart the calls of one node that are different work, as two spawns are.
            made: the calls that this enqueue or handler has made so far. A root has none, and lacks its delay.
        """
        node, is_root = self._program.nodes[name], made is None
        made = {} if is_root else made
        if name not in made:
            if node.is_common:
                making = ""
            elif name in self._made_anew and not node.has_key:
                making = f"#{next(self._makings)}"
            options = {
                "key": node.key and node.key + making,
                "deduplication_key": node.deduplication_key and node.deduplication_key + making,
                "group": node.group,
                "delay": None if is_root else node.delay,
            }
            options = {option: value for option, value in options.items() if value}
            if node.follows_changes and node.deduplication_key:
                options["deduplicate_running"] = False
            inputs = self._outputs(node.inputs, making, made)
            if node.key:
                # With other inputs it would be new work, which takes over the key of a cancelled task (S22.6).
                inputs = self._inputs_by_key.setdefault(options["key"], inputs)
            made[name] = self.functions[node.is_cached].bind(name, making, inputs).options(**options)
        return made[name]

    def earlier_calls(self) -> list:
        """Return the calls that fill the cache, with the plain results of their inputs."""
        return [
            self.functions[True].bind(name, "", self._program.plain_result(name)[1:])
            for name, node in self._program.nodes.items()
            if node.is_cached and node.has_entry
        ]

    def allow_repeat(self, name: str) -> None:
        """Let new tasks repeat the work below a call, as ``fresh=True`` asks."""
        self._repeatable |= self._program.below([name])

    def proceed(self, which: int) -> None:
        """Let one of the waiting handlers take its step."""
        runs = list(self.waiting)
        self.waiting[runs[which % len(runs)]].set()

    def _outputs(self, uses: tuple[Use, ...], making: str, made: dict) -> list:
        calls = [(self.call(use.name, making, made), use.is_tolerant) for use in uses]
        return [call.output_or(DEFAULT) if is_tolerant else call.output for call, is_tolerant in calls]

    async def work(self, name: str, making: str, inputs: list) -> object:
        """Do what the node says; it is the body of both functions."""
        if self.is_filling_cache:
            return [name, *inputs]
        node, context = self._program.nodes[name], TaskContext.current()
        run = Run(name, name + making, context.task_id)
        self._note_start(run)
        try:
            await self._step(run)
        except asyncio.CancelledError:
            if node.lingers and not self.is_ending:
                self._say(run, "is interrupted, and lingers")
                await self._step(run)
            self._say(run, "ends by interruption")
            raise
        if node.when_cancelled != "goes on" and context.cancellation_requested:
            self._say(run, f"sees the cancellation and {node.when_cancelled}")
            if node.when_cancelled == "raises":
                context.raise_if_cancelled()
            # S5.10: this must never become its result.
            return "a part"
        if node.is_broken or self.failures[name] < node.failures:
            self.failures[name] += not node.is_broken
            self._say(run, "fails")
            raise ValueError(name)
        for spawned in node.spawns:
            self._spawn(context, spawned)
        self._say(run, "returns")
        # A handler that was asked to stop may add no tasks, so with a spawn its call has not completed.
        if not node.returns and not (node.spawns and context.cancellation_requested):
            self.completed.append(run)
        return [name, *inputs, *self._outputs(node.returns, making, {})]

    def _spawn(self, context: TaskContext, name: str) -> None:
        node = self._program.nodes[name]
        # A successor has the very key of its spawner.
        making = "" if node.deduplication_key else f"#{next(self._makings)}"
        context.spawn(self.call(name, making), name=name, delay=node.delay)

    async def _step(self, run: Run) -> None:
        self.waiting[run] = asyncio.Event()
        try:
            await self.waiting[run].wait()
        finally:
            self.waiting.pop(run, None)

    def _note_start(self, run: Run) -> None:
        self._say(run, "starts")
        self.started.append(run)
        if self._program.nodes[run.name].returns:
            return
        for other in self.waiting:
            if other.label == run.label:
                detail = f"{run.label} as {other.task_id} and {run.task_id}"
                self._log.breach("a leaf runs beside itself", detail)
        for other in self.completed:
            if other == run or (other.label == run.label and run.name not in self._repeatable):
                self._log.breach("a completed leaf runs again", run.label)

    def _say(self, run: Run, what: str) -> None:
        self._log.say(f"    {run.label} ({run.task_id[:8]}) {what}")
