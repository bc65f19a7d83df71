"""One process of `multi_process`: a standby queue, and callers that journal each call and its answer.

Outside contests and trees a task has one caller, which follows a script, so all answers and changes are known.
SIGTERM closes the queue, SIGUSR1 stops and starts it, and SIGUSR2 kills the process at its next commit of a change.
SIGHUP has it carry out the orders of `multi_process_edits`.
"""

import asyncio
import os
import random
import signal
import sqlite3
import sys
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import NamedTuple

import attrs

from durable_queue import DurableQueue, DurableQueueError, TaskStateError
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage
from tests.stress.torture.journal import Journal
from tests.stress.torture.multi_process_contests import keep_contesting
from tests.stress.torture.multi_process_edits import Editor
from tests.stress.torture.multi_process_order import keep_appending
from tests.stress.torture.multi_process_trees import FUNCTIONS, keep_sharing
from tests.stress.torture.outbox import Outbox

CALLERS = 11
GRACE = timedelta(milliseconds=50)


class Call(NamedTuple):
    """A call with its expected answer, and the row that it adds to the table ``changes``."""

    verb: str
    answer: object
    change: str | None = None
    options: tuple[tuple[str, int], ...] = ()


ID = "the id"
ENQUEUE = Call("enqueue", ID, "enqueue")
HOLD = Call("hold", 1, "hold")
RELEASE = Call("release", 1, "release")
CANCEL = Call("cancel", True, "cancel")
RETRY = Call("retry", ID, "retry")
LATER, NOW = (Call("reschedule", ID, "move", (("delay", seconds),)) for seconds in (3600, 0))
MOVE_UP = Call("reschedule", ID, "priority", (("priority", 1),))
COMPLETED, FAILED, CANCELLED = (Call("wait", status) for status in ("completed", "failed", "cancelled"))

SCRIPTS = {
    "plain": [ENQUEUE, COMPLETED, Call("cancel", False), Call("retry", "TaskStateError")],
    "delayed": [ENQUEUE, HOLD, Call("hold", 0), RELEASE, HOLD, CANCEL, RETRY, RELEASE, COMPLETED],
    "moved": [ENQUEUE, LATER, MOVE_UP, NOW, COMPLETED],
    # It fails again at once, so a repeated request would be accepted.
    "failing": [ENQUEUE, FAILED, RETRY, FAILED, RETRY, FAILED],
    # A running task is cancelled only after the answer, when its handler has ended.
    "endless": [ENQUEUE, CANCEL, CANCELLED, RETRY, CANCEL, CANCELLED],
}
HAVE_EFFECTS = ("plain", "delayed", "moved")


@attrs.frozen
class Job:
    task_type = "job"
    script: str
    member: str


class CommitKiller:
    """Once armed, kills this process just before or after the next commit that updates a task."""

    def __init__(self):
        self._moment = None
        self._connect = sqlite3.connect

    def arm(self, moment):
        self._moment = moment

    def connect(self, *args, **options):
        reached = None

        def trace(statement):
            nonlocal reached
            if self._moment is None:
                return
            if reached is None and "UPDATE tasks" in statement:
                reached = "update"
            elif reached == "update" and statement == "COMMIT":
                reached = "before"
            elif reached == "before":
                reached = "after"
            if reached == self._moment:
                os.kill(os.getpid(), signal.SIGKILL)

        connection = self._connect(*args, **options)
        connection.set_trace_callback(trace)
        return connection


class Member:
    def __init__(self, folder, name, chance, storage):
        self.folder, self.name, self.chance = folder, name, chance
        self.journal = Journal(folder / f"{name}.journal", lambda: datetime.now(UTC))
        self.numbers = count()
        self.is_closing = self.is_stopped = False
        self.queue = DurableQueue(
            storage, standby=True, max_concurrent_tasks=64, rerun_interrupted=True, max_interruptions=None
        )
        self.queue.register(Job, self.handle)
        for function in FUNCTIONS:
            self.queue.register(function)
        self.editor = Editor(self)
        self.outbox = Outbox(self.journal, lambda: chance.uniform(0, 0.1))
        self.outbox.register(self.queue)

    def outcome_of(self, error):
        """Return the name of an error; "abandoned" if a stop has given up a write that outlasted its grace."""
        is_abandoned = "the call may be stored" in str(error) and (self.is_stopped or self.is_closing)
        return "abandoned" if is_abandoned else type(error).__name__

    def connect(self):
        return closing(sqlite3.connect(self.folder / "queue.db", timeout=60))

    async def handle(self, job, context):
        if job.script == "failing":
            raise ValueError("as scripted")
        if job.script == "endless":
            while not (self.folder / f"{job.member}.ended").exists():
                context.raise_if_cancelled()
                await asyncio.sleep(0.05)
            return
        await asyncio.to_thread(self.make_effect, context)
        # Widens the gap between the effect and the outcome, so that kills fall into it.
        await asyncio.sleep(self.chance.uniform(0, 0.2))

    def make_effect(self, context):
        with self.connect() as database, database:
            database.execute("INSERT INTO effects VALUES (?)", (context.task_id,))
            SqliteEffects(database).done(context)

    def changes(self, label):
        with self.connect() as database:
            rows = database.execute("SELECT verb FROM changes WHERE label = ? ORDER BY rowid", (label,))
            return [verb for (verb,) in rows]

    async def follow(self, script):
        label, task_id = f"{self.name}-{next(self.numbers)}", None
        for call in SCRIPTS[script]:
            await asyncio.sleep(self.chance.uniform(0, 0.2))
            if self.is_closing:
                return
            self.journal.note("call", label=label, script=script, state=self.queue.run_state)
            try:
                if call is ENQUEUE:
                    delay = timedelta(days=1) if script in ("delayed", "moved") else None
                    answer = task_id = await self.queue.enqueue(
                        Job(script, self.name), group=label, delay=delay
                    )
                else:
                    answer = await getattr(self.queue, call.verb)(task_id, **dict(call.options))
            except TaskStateError:
                answer = "TaskStateError"
            except DurableQueueError as error:
                self.journal.note("error", label=label, error=self.outcome_of(error), text=str(error))
                return
            changes = await asyncio.to_thread(self.changes, label)
            self.journal.note(
                "answer", label=label, answer=ID if answer == task_id else answer, changes=changes
            )

    @property
    def is_calling(self):
        return not self.is_closing and not (self.folder / "finish").exists()

    async def keep_calling(self):
        while self.is_calling:
            await self.follow(self.chance.choice(list(SCRIPTS)))
        self.journal.note("finished")

    async def report_states(self):
        parent, state = os.getppid(), None
        while not self.is_closing:
            if os.getppid() != parent:
                os._exit(1)
            if state is not self.queue.run_state:
                state = self.queue.run_state
                self.journal.note("state", state=state, time=time.monotonic())
            await asyncio.sleep(0.02)

    async def run(self):
        signals = asyncio.Queue()
        for number in (signal.SIGTERM, signal.SIGUSR1):
            asyncio.get_running_loop().add_signal_handler(number, signals.put_nowait, number)
        await self.queue.start()
        # The callers are never cancelled: a call that `close` leaves waiting keeps the process from exiting.
        async with asyncio.TaskGroup() as group:
            asyncio.get_running_loop().add_signal_handler(
                signal.SIGHUP, lambda: group.create_task(self.editor.obey())
            )
            group.create_task(self.report_states())
            group.create_task(keep_contesting(self, Job("plain", self.name)))
            group.create_task(keep_sharing(self))
            group.create_task(keep_appending(self))
            group.create_task(self.editor.keep_editing())
            for _ in range(CALLERS - 4):
                group.create_task(self.keep_calling())
            while await signals.get() == signal.SIGUSR1:
                self.is_stopped = True
                await self.queue.stop(grace=GRACE)
                await asyncio.sleep(self.chance.uniform(0, 1))
                await self.queue.start()
                self.is_stopped = False
                self.journal.note("state", state=self.queue.run_state, time=time.monotonic())
                self.journal.note("restarted")
            self.is_closing = True
            await self.queue.close(grace=GRACE)


async def main(folder, name, seed):
    chance = random.Random(f"{seed} {name}")
    killer = CommitKiller()
    sqlite3.connect = killer.connect
    moment = chance.choice(["before", "after", "after"])
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, killer.arm, moment)
    async with SqliteQueueStorage(folder / "queue.db") as storage:
        await Member(folder, name, chance, storage).run()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), *sys.argv[2:]))
