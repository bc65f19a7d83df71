"""Work of every kind over a real file, some of it under way, and how each piece of it has to end."""

import asyncio
from collections import Counter
from datetime import timedelta

import attrs

from durable_queue import DependencyFailurePolicy, RetryPolicy, TaskGraph, TaskStatus
from durable_queue.testing import advance

SECOND = timedelta(seconds=1)
SOME_DAY = timedelta(days=100)
TWICE = RetryPolicy.fixed(max_attempts=2, delay=3 * SECOND)
SLOTS = 4
RESULT = "x" * 20_000
"""Takes some pages of the file, so that a full disk cannot store it."""

COMPLETED, FAILED, CANCELLED = TaskStatus.COMPLETED, TaskStatus.FAILED, TaskStatus.CANCELLED
FAIL, RUN = DependencyFailurePolicy.FAIL, DependencyFailurePolicy.RUN

HELD = ("returns", "fails once", "breaks", "hands off")
"""The steps whose handlers are running when the fault comes, and end while it lasts."""

ENDS = {
    "returns": (COMPLETED, 1),
    "fails once": (COMPLETED, 2),
    "breaks": (FAILED, 1),
    "hands off": (COMPLETED, 1),
    "after returns": (COMPLETED, 1),
    "join": (COMPLETED, 1),
    "cancelled with it": (CANCELLED, 0),
    "failed with it": (FAILED, 0),
    "behind both": (CANCELLED, 0),
    "tidies up": (COMPLETED, 1),
    "ready 1": (COMPLETED, 1),
    "ready 2": (COMPLETED, 1),
    "ready 3": (COMPLETED, 1),
    "delayed": (COMPLETED, 1),
    "expires": (CANCELLED, 0),
    "is to be retried": (COMPLETED, 2),
    "is outside": (COMPLETED, 1),
    "is late outside": (FAILED, 1),
    "has failed": (COMPLETED, 2),
    "is unwanted": (CANCELLED, 0),
    "is new": (COMPLETED, 1),
    "graph 1": (COMPLETED, 1),
    "graph 2": (COMPLETED, 1),
}
"""Each step, how it ends, and how often its handler starts. "is old" is deleted."""


CALLS = ("is new", "graph 1", "is unwanted", "is old", "has failed", "is outside")
"""The steps that are enqueued, cancelled, deleted, retried or reported while the fault lasts."""


@attrs.frozen
class Step:
    """A task that is known by its name."""

    task_type = "step"
    name: str


class Load:
    """A started queue with work of every kind.

    Args:
        queue: with `SLOTS` slots, not started.
        clock: its clock.

    Attributes:
        ids: of the steps that were enqueued, by name.
        starts: how often each handler was called.
    """

    def __init__(self, queue, clock):
        self.queue = queue
        self.clock = clock
        self.ids = {}
        self.starts = Counter()
        self._released = asyncio.Event()
        self._began = asyncio.Semaphore(0)
        self._fails = Counter({"fails once": 1, "breaks": 1, "is to be retried": 1, "has failed": 1})
        queue.register(Step, self._run)

    async def begin(self):
        """Bring the queue to where some steps have ended, `HELD` are running, and all others are to come."""
        await self.queue.start()
        await self._enqueue("is old")
        await self._enqueue("has failed")
        await self._enqueue("is outside")
        await self._enqueue("is late outside")
        await self._enqueue("is to be retried", retry_policy=TWICE)
        await self.queue.drain()
        for name in HELD:
            await self._enqueue(name, retry_policy=TWICE if name == "fails once" else None)
        for _ in HELD:
            await self._began.acquire()
        for name in ("ready 1", "ready 2", "ready 3"):
            await self._enqueue(name)
        await self._enqueue("delayed", delay=2 * SECOND)
        await self._enqueue("expires", delay=SOME_DAY, expires_in=2 * SECOND)
        await self._enqueue("is unwanted", delay=SOME_DAY)
        await self._enqueue("after returns", behind=["returns"])
        await self._enqueue("join", behind=["after returns", "ready 1"])
        await self._enqueue("cancelled with it", behind=["breaks"])
        await self._enqueue("failed with it", behind=["breaks"], on_dependency_failure=FAIL)
        await self._enqueue("behind both", behind=["cancelled with it", "failed with it"])
        await self._enqueue("tidies up", behind=["behind both"], on_dependency_failure=RUN)

    def release(self):
        """Let the handlers of `HELD` end."""
        self._released.set()

    async def call(self, name):
        """Change something by a public call: the one of `CALLS` that is about this step."""
        match name:
            case "is new":
                await self._enqueue("is new")
            case "graph 1":
                await self._enqueue_graph()
            case "is unwanted":
                await self.queue.cancel(self.ids[name])
            case "is old":
                await self.queue.delete(self.ids[name])
            case "has failed":
                await self.queue.retry(self.ids[name])
            case "is outside":
                assert await self.queue.complete_hand_off(self.ids[name], reference=name)

    async def stored(self):
        """Return the records by name; each is there once."""
        tasks = await self.queue.get_tasks()
        found = {task.payload["name"]: task for task in tasks}
        assert len(found) == len(tasks)
        return found

    async def check_ends(self):
        """Say that every step ends as it has to, once the fault is over and time passes."""
        await advance(self.queue, self.clock, 10 * SECOND)
        await self.queue.complete_hand_off(self.ids["hands off"], reference="hands off")
        await self.queue.drain()
        stored = await self.stored()
        assert {name: (task.status, self.starts[name]) for name, task in stored.items()} == ENDS
        assert {name: task.id for name, task in stored.items()} == {name: self.ids[name] for name in ENDS}
        assert stored["expires"].last_failure.error_type == "TaskExpiredError"
        assert stored["is late outside"].last_failure.error_type == "HandOffExpiredError"

    async def _enqueue(self, name, *, behind=None, **options):
        depends_on = [self.ids[other] for other in behind or ()]
        self.ids[name] = await self.queue.enqueue(Step(name), depends_on=depends_on, **options)

    async def _enqueue_graph(self):
        graph = TaskGraph()
        graph.add(Step("graph 1"), name="graph 1")
        graph.add(Step("graph 2"), name="graph 2", depends_on=["graph 1"])
        self.ids.update(await self.queue.enqueue_graph(graph))

    async def _run(self, step, context):
        self.starts[step.name] += 1
        if step.name in HELD and context.attempt == 1:
            self._began.release()
            await self._released.wait()
        if step.name in ("hands off", "is outside"):
            context.hand_off(step.name)
        if step.name == "is late outside":
            context.hand_off(step.name, deadline=self.clock.now() + 2 * SECOND)
        if self._fails[step.name]:
            self._fails[step.name] -= 1
            raise ValueError("told to fail")
        return RESULT
