"""One process of `postgres`: a standby queue with its handlers and callers. SIGTERM closes it."""

import asyncio
import logging
import os
import random
import signal
import sys
from datetime import UTC, datetime
from pathlib import Path

import psycopg

from durable_queue import (
    DurableQueue,
    EffectDoneError,
    QueueInUseError,
    QueueStateError,
    RunState,
    StorageError,
    TaskCancelledError,
    TaskNotFoundError,
    TaskStateError,
)
from durable_queue.postgres import PostgresQueueStorage
from tests.stress.torture.journal import Journal
from tests.stress.torture.postgres_callers import Callers
from tests.stress.torture.postgres_connections import Connections
from tests.stress.torture.postgres_handlers import Handlers

EXPECTED = (
    psycopg.OperationalError,
    # It passes through the transaction if the connection is lost.
    psycopg.Rollback,
    StorageError,
    QueueInUseError,
    # The lock was lost during the call, or a wait has found no consumer for ten seconds.
    QueueStateError,
    # The task was purged, or the attempt is that of a deposed consumer.
    TaskNotFoundError,
    TaskStateError,
    TaskCancelledError,
    EffectDoneError,
)


class Member:
    """What handlers and callers share; `longest` is the most seconds that a handler works before an effect."""

    def __init__(self, folder, name, seed, longest, dsn):
        self.folder, self.name, self.longest = Path(folder), name, float(longest)
        self.chance = random.Random(f"{seed} {name}")
        self.journal = Journal(self.folder / f"{name}.journal", lambda: datetime.now(UTC))
        self.connections = Connections(dsn)
        self.storage = PostgresQueueStorage(dsn)
        self.queue = DurableQueue(
            self.storage,
            standby=True,
            max_concurrent_tasks=32,
            rerun_interrupted=True,
            max_interruptions=None,
        )
        Handlers(self).register(self.queue)

    def note_error(self, where, error):
        # A refused statement is wrapped like a lost connection, but no outage explains it.
        cause = error.__cause__ if isinstance(error.__cause__, psycopg.Error) else error
        self.journal.note(
            "error",
            where=where,
            error=type(error).__name__,
            text=str(error),
            is_expected=isinstance(cause, EXPECTED),
        )

    async def run(self):
        ending = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ending.set)
        async with self.storage:
            await self.queue.start()
            watch = asyncio.create_task(self._watch())
            (self.folder / f"{self.name}.started").touch()
            await Callers(self).run()
            (self.folder / f"{self.name}.finished").touch()
            await ending.wait()
            watch.cancel()
            await self.queue.close(grace=0.05)

    async def _watch(self):
        """End with the parent, and when the queue has given up: the other four would hide that."""
        parent = os.getppid()
        while os.getppid() == parent and self.queue.run_state is not RunState.IDLE:  # noqa: ASYNC110
            await asyncio.sleep(0.2)
        print(f"the queue is {self.queue.run_state.value}", file=sys.stderr, flush=True)
        os._exit(1)


async def main():
    logging.basicConfig(format="%(created).3f %(name)s %(message)s")
    logging.getLogger("durable_queue").setLevel(logging.INFO)
    await Member(*sys.argv[1:], os.environ["TORTURE_DSN"]).run()


if __name__ == "__main__":
    asyncio.run(main())
