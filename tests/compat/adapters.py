"""Adapters, wrappers and subclasses as they were written for the releases d8ad652 and 4901caf.

They use only names of those releases. Do not bring them up to date: they stand for programs that we cannot change.
"""

import asyncio
from datetime import UTC, datetime

from durable_queue import (
    Delete,
    MemoryQueueStorage,
    QueueInUseError,
    QueueStorage,
    Save,
    StoredTask,
    TaskStatus,
)
from durable_queue.health import Consumer
from durable_queue.mailbox import MOST_ARRIVALS, Mailbox, News, answers, is_borrowing

THIRTEEN = sorted(QueueStorage.__abstractmethods__)
STEP_METHODS = ["get_step_names", "get_step", "save_steps", "forget_steps"]
OPTIONAL = [
    *STEP_METHODS,
    *"""
    apply get_ready get_ready_types read_ahead get_many get_matching get_waiting_dependents_of get_judgeable
    get_dependents get_dependent_ids get_expired get_next_expiry_at count_by_status count_group get_ids_ending survey
    get_groups get_markers get_held_ids take_unreadable changes_elsewhere acquire_consumer release_consumer close
    """.split(),  # noqa: SIM905 - shorter
]


def forwarder(name):
    async def method(self, *args, **options):
        return await getattr(self.inner, name)(*args, **options)

    return method


Thirteen = type("Thirteen", (QueueStorage,), {name: forwarder(name) for name in THIRTEEN})


def ids_in(changes):
    """Raises for any change but the three of those releases."""
    return [change.task_id if isinstance(change, Delete) else change.task.id for change in changes]


class Server:
    """What the connections of `ServerStorage` share."""

    def __init__(self):
        self.tasks = MemoryQueueStorage()
        self.requests = {}
        self.log = []  # (connection, inserted tasks) for each write
        self.holder = self.consumer = None


class ServerMailbox(Mailbox):
    def __init__(self, storage):
        super().__init__()
        self.storage, self.requests = storage, storage.server.requests

    async def post(self, request, *, timeout=None):
        self.requests[request.id] = request
        self.storage.server.log.append((self.storage, []))

    async def get(self, request_id):
        return self.requests.get(request_id)

    async def take(self):
        taken = {one.id: one._replace(is_taken=True) for one in self.requests.values() if not one.is_answered}
        self.requests.update(taken)
        return list(taken.values())

    async def delete(self, request_id, *, force=False, timeout=None):
        found = self.requests.get(request_id)
        return bool(found and (force or not found.is_taken) and self.requests.pop(request_id))

    async def consumer(self):
        return self.storage.server.consumer


class ServerStorage(Thirteen):
    """A third party's adapter for 4901caf, with steps and a mailbox of its own."""

    atomic = True
    has_steps = True
    get_step_names, get_step, save_steps = map(forwarder, STEP_METHODS[:3])

    def __init__(self, server):
        self.server, self.inner = server, server.tasks
        self.consumer_mailbox = ServerMailbox(self)
        self.polled = self.reported = None

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.close()

    async def close(self):
        self.end_claim()
        await self.release_consumer()

    async def save(self, task):
        await self.inner.save(task)
        self.server.log.append((self, [task]))

    async def apply(self, changes):
        await self.forget_steps([], changes)

    async def forget_steps(self, task_ids, changes):
        ids_in(changes)
        await self.inner.forget_steps(task_ids, changes)
        self.server.log.append((self, [change.task for change in changes if isinstance(change, Save)]))
        self.server.requests.update({one.id: one for one in answers.get() if one.id in self.server.requests})
        self.report()

    async def acquire_consumer(self):
        if self.server.holder is not None:
            raise QueueInUseError("another queue consumes this server")
        self.server.holder = self
        self.server.consumer = Consumer(since=datetime.now(UTC), is_borrowed=is_borrowing.get())
        self.polled, self.reported = 0, None

    async def release_consumer(self):
        if self.server.holder is self:
            self.server.holder = self.server.consumer = self.reported = None

    async def changes_elsewhere(self):
        await asyncio.sleep(0)
        if self.reported is None:
            self.reported = len(self.server.log)
        self.report()
        writes, self.polled = self.writes_of_others(self.polled), len(self.server.log)
        waiting = [task.id for tasks in writes for task in tasks if task.status is TaskStatus.WAITING]
        return waiting if writes else None

    def writes_of_others(self, start):
        return [tasks for writer, tasks in self.server.log[start:] if writer is not self]

    def report(self):
        if self.reported is None:
            return
        new = [(task.id, task.type) for tasks in self.writes_of_others(self.reported) for task in tasks]
        self.reported = len(self.server.log)
        has_requests = any(not request.is_answered for request in self.server.requests.values())
        if new or has_requests:
            news = News(new[:MOST_ARRIVALS], len(new[MOST_ARRIVALS:]), has_requests)
            self.consumer_mailbox.news.append(news)


class _Wrapper(Thirteen):
    def __init__(self, inner):
        self.inner = inner
        self.atomic = inner.atomic
        self.consumer_mailbox = inner.consumer_mailbox

    async def __aenter__(self):
        await self.inner.__aenter__()
        return self

    async def __aexit__(self, *_):
        await self.close()

    reads_ahead = property(lambda self: self.inner.reads_ahead)
    has_markers = property(lambda self: self.inner.has_markers)
    has_steps = property(lambda self: self.inner.has_steps)


_Full = type("_Full", (_Wrapper,), {name: forwarder(name) for name in OPTIONAL})


class Wrapper(_Full):
    """Forwards everything but `consumed_by`."""

    async def apply(self, changes):
        ids_in(changes)
        await self.inner.apply(changes)

    async def close(self):
        self.end_claim()
        await self.inner.close()


class WrapperWithConsumedBy(_Full):
    @property
    def consumed_by(self):
        return self.inner.consumed_by

    @consumed_by.setter
    def consumed_by(self, queue):
        self.inner.consumed_by = queue


def forwards_the_rest(cls):
    for name in OPTIONAL:
        if name not in vars(cls):
            setattr(cls, name, vars(Wrapper).get(name) or forwarder(name))
    return cls


@forwards_the_rest
class DecoratedWrapper(_Wrapper):
    """Gets its optional methods after the class is made."""


class OverridesApply:
    """As `RefusingMemory` and `Interrupting` in the tests of both releases."""

    seen = ()

    async def apply(self, changes):
        self.seen += tuple(ids_in(changes))
        await super().apply(changes)


class OverridesForgetSteps:
    seen = ()

    async def forget_steps(self, task_ids, changes):
        ids_in(changes)
        self.seen += tuple(task_ids)
        await super().forget_steps(task_ids, changes)


class OverridesAcquireConsumer:
    seen = ()

    async def acquire_consumer(self):
        self.seen += (is_borrowing.get(),)
        await super().acquire_consumer()


class OverridesGetReady:
    """As `OneAtATime` in the tests of both releases."""

    seen = ()

    async def get_ready(self, now, limit, *, types=None):
        found = (await super().get_ready(now, limit, types=types))[:1]
        self.seen += tuple(task.id for task in found)
        return found


class JournalledMemory(MemoryQueueStorage):
    """Durable through a list that outlives it, and that has only the fields of its time."""

    def __init__(self, journal):
        super().__init__()
        self.journal = journal

    async def __aenter__(self):
        await self.apply([Save(StoredTask.from_json(record)) for record in self.journal])
        return self

    async def close(self):
        self.journal[:] = [{**task.to_json(), "metadata": None} for task in await self.get_all()]


class OwnAttributes:
    def __init__(self, *args):
        super().__init__(*args)
        self.capabilities = {"json", "full text"}
        self.identity = "login"


class OwnClassAttributes:
    capabilities = ("json",)
    identity = "login"


class OwnProperties:
    capabilities = property(lambda self: ["json"])
    identity = property(lambda self: "login")


def subclass(mixin, base):
    return type(f"{mixin.__name__}{base.__name__}", (mixin, base), {})


OVERRIDING = [OverridesApply, OverridesForgetSteps, OverridesAcquireConsumer, OverridesGetReady]
OWN_NAMES = [OwnAttributes, OwnClassAttributes, OwnProperties]


class Lookups:
    """The four reads of `submission.Lookups`, without a base class."""

    def __init__(self, tasks):
        self.tasks = {task.id: task for task in tasks}

    async def get(self, task_id):
        return self.tasks.get(task_id)

    async def get_many(self, ids):
        return {task_id: self.tasks[task_id] for task_id in ids if task_id in self.tasks}

    async def get_max_sequence(self):
        return max((task.sequence for task in self.tasks.values()), default=0)

    async def find_active_by_deduplication_key(self, key):
        return next((task for task in self.tasks.values() if task.deduplication_key == key), None)


class LookupsWithDependents(Lookups):
    async def get_waiting_dependents_of(self, ids):
        return [task for task in self.tasks.values() if set(ids) & set(task.depends_on)]
