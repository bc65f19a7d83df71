"""The tasks of `postgres`: each writes rows into ``audit.effects`` and marks them, as a whole or in steps."""

import asyncio
import time
from contextlib import contextmanager
from itertools import count

import attrs

from durable_queue.postgres import PostgresEffects
from tests.stress.torture.postgres_connections import LEVELS

PARTS = {"whole": ["whole"], "flaky": ["whole"], "steps": ["first", "second"], "failing": []}
"""The effects of each script."""

_EFFECT = "INSERT INTO audit.effects VALUES (%s, %s)"


@attrs.frozen
class InCoroutine:
    task_type = "coroutine"
    label: str
    script: str


@attrs.frozen
class InThread:
    task_type = "thread"
    label: str
    script: str


class ScriptedError(Exception):
    """The only error after which a task is not tried again."""


class Handlers:
    def __init__(self, member):
        self._member, self._chance = member, member.chance
        self._numbers = count()

    def register(self, queue):
        for kind, handler in (InCoroutine, self._in_coroutine), (InThread, self._in_thread):
            queue.register(
                kind,
                handler,
                retries=1000,
                retry_if=lambda error: not isinstance(error, ScriptedError),
                retry_delay=lambda _: 0.1,
            )

    async def _in_coroutine(self, job, context):
        async def make(part):
            await asyncio.sleep(self._before())
            async with self._member.connections.transaction(self._chance.choice(LEVELS)) as connection:
                await connection.execute(_EFFECT, [context.task_id, part])
                await PostgresEffects(connection).done(context)
                await asyncio.sleep(self._moment())
            await asyncio.sleep(self._moment())

        with self._attempt(job, context):
            if job.script != "steps":
                await make("whole")
            else:
                await context.step("first", make, "first")
                await context.step("unmarked", int)
                await context.step("second", make, "second")

    def _in_thread(self, job, context):
        def make(part):
            # Deaf to cancellation, so that it goes on beside the attempt of the next consumer.
            time.sleep(self._before())
            with self._member.connections.blocking_transaction(self._chance.choice(LEVELS)) as connection:
                connection.execute(_EFFECT, [context.task_id, part])
                PostgresEffects(connection).done(context)
                time.sleep(self._moment())
            time.sleep(self._moment())

        with self._attempt(job, context):
            if job.script != "steps":
                make("whole")
            else:
                context.call(context.step("first", make, "first"))
                context.call(context.step("unmarked", int))
                context.call(context.step("second", make, "second"))

    @contextmanager
    def _attempt(self, job, context):
        which = {"member": self._member.name, "number": next(self._numbers)}
        self._member.journal.note(
            "attempt", task=context.task_id, label=job.label, script=job.script, **which
        )
        if job.script == "failing":
            raise ScriptedError
        if job.script == "flaky" and context.attempt == 1:
            raise OSError("as scripted")
        try:
            yield
        except Exception as error:
            self._member.note_error("a handler", error)
            raise
        finally:
            self._member.journal.note("left", **which)

    def _before(self):
        """Return the seconds of work before an effect; now and then more than a take-over needs."""
        return self._chance.uniform(0, self._member.longest if self._chance.random() < 0.1 else 0.1)

    def _moment(self):
        """Return the seconds by which a gap is widened, so that events fall into it."""
        return self._chance.uniform(0, 0.05)
