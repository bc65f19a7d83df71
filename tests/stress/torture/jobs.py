"""Tasks whose handlers do what their payload says, whichever process runs them, and journal it."""

import asyncio
from collections import defaultdict
from enum import Enum
from functools import partial

import attrs

from durable_queue import DurableQueue, TaskContext, TaskNotFoundError, task
from tests.stress.torture.journal import Journal

ALWAYS = 1000

TREE = "tree"
"""The group of the tasks that are no jobs but calls of `piece` and `Handlers.whole`."""


class Until(Enum):
    """How long a handler waits, the first time that a process runs its job."""

    ASKED = "asked"
    """Until somebody asks it to stop."""
    THE_END = "the end"
    """Until its coroutine is cancelled, or its process ends."""
    TOLD = "told"
    """Until the scenario lets it return. It does not look for a request to stop."""


@attrs.frozen
class Job:
    """A task for a coroutine.

    Attributes:
        name: unlike that of any other task.
        fails: up to which attempt it raises.
        waits: how long it waits before it does anything, if it does.
        hands_off: whether it leaves its work to others.
    """

    task_type = "job"
    name: str
    fails: int = 0
    waits: Until | None = None
    hands_off: bool = False


@attrs.frozen
class Chore(Job):
    """The same for a plain function in a thread."""

    task_type = "chore"


@attrs.frozen
class Rerun(Job):
    """The same for a type whose interruptions use up no attempt (S7.10)."""

    task_type = "rerun"


@attrs.frozen
class Once(Job):
    """The same for a type that an interruption fails, whatever its retries (S7.2)."""

    task_type = "once"


@task
async def piece(name: str) -> str:
    return name


class Handlers:
    """What runs the jobs of one process.

    Args:
        journal: where starts and ends are written down.
        patient: whether jobs may wait; not in a process that is to finish what others have begun.

    Attributes:
        whole: the root of a tree. It returns two children, which wait for a minute.
        may_return: lets a patient `whole` return, and the jobs that wait until they are told.
    """

    def __init__(self, journal: Journal, *, patient: bool) -> None:
        self._journal = journal
        self._patient = patient
        self._waited: set[str] = set()
        self._crashes = 0
        self._begun: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
        self.may_return = asyncio.Event()

        @task(type="whole", rerun_interrupted=True)
        async def whole(name: str, inputs: list[str]) -> list[str]:
            self._begun[name].set()
            if patient:
                await self.may_return.wait()
            return [piece.bind(f"child of {one}").options(delay=60).output for one in inputs]

        self.whole = whole

    def register(self, queue: DurableQueue) -> None:
        """Tell a queue of all of them."""
        queue.register(Job, self._work)
        queue.register(Rerun, self._work, rerun_interrupted=True)
        queue.register(Once, self._work, rerun_interrupted=False)
        queue.register(Chore, partial(self._work_in_thread, self._crashes))
        queue.register(piece)
        queue.register(self.whole)

    def crash(self) -> None:
        """Silence the threads of the queue so far: they go on when a crash is only played."""
        self._crashes += 1

    async def begun(self, name: str) -> None:
        """Return once a job is at work; for each name once for each of its starts."""
        await self._begun[name].wait()
        self._begun[name].clear()

    async def _work(self, job: Job, context: TaskContext) -> str | None:
        self._note_start(job, context)
        try:
            if await self._wait(job, context) and context.attempt > job.fails:
                # S5.10: this is not noted as a return, because it must never become a result.
                return "a part"
            return self._end(job, context)
        except TaskNotFoundError:
            # A dependency was deleted. That is an error of the attempt, and no interruption.
            self._journal.note("raise", task_id=context.task_id, attempt=context.attempt)
            raise
        finally:
            self._journal.note("left", task_id=context.task_id)

    async def _wait(self, job: Job, context: TaskContext) -> bool:
        """Return whether the handler has seen a request to stop."""
        sees = await context.dependency_results()
        self._journal.note("saw", task_id=context.task_id, ids=sorted(sees))
        self._begun[job.name].set()
        if job.waits is not None and self._patient and job.name not in self._waited:
            self._waited.add(job.name)
            if job.waits is Until.ASKED:
                await context.wait_cancelled()
                return True
            await (self.may_return if job.waits is Until.TOLD else asyncio.Event()).wait()
        return False

    def _work_in_thread(self, crashes: int, job: Chore, context: TaskContext) -> str | None:
        if crashes == self._crashes:
            self._note_start(job, context)
        return self._end(job, context) if crashes == self._crashes else None

    def _note_start(self, job: Job, context: TaskContext) -> None:
        facts = {"name": job.name, "idempotency_key": context.idempotency_key}
        self._journal.note("start", task_id=context.task_id, attempt=context.attempt, **facts)

    def _end(self, job: Job, context: TaskContext) -> str | None:
        facts = {"task_id": context.task_id, "attempt": context.attempt}
        if context.attempt <= job.fails:
            self._journal.note("raise", **facts)
            raise ValueError("told to fail")
        if job.hands_off:
            self._journal.note("hand off", reference=context.hand_off(), **facts)
            return None
        result = f"{job.name} in attempt {context.attempt}"
        self._journal.note("return", result=result, **facts)
        return result
