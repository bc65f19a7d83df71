"""Collects the attempts of batched functions into calls, and counts the slots that they take.

A *pool* has the attempts with one key that are in no call yet. A member *arrives* when it has done all that comes
before the call. It leaves the pool without a call if it ends first, for example with a hit in the cache.

The pool makes a call as soon as enough members have arrived. If all have arrived and they are too few, it *asks* the
worker for more, and waits until the write of that search is over. It makes a call that is not full only when a search
has found too few tasks. So a pool never waits for time, or for a task that is not ready.

A pool takes a slot and a start of each rate for each call that its members would need. Claims for the room in those
calls therefore need neither. The room is still there after their write, because a pool that asks makes no call
that is not full.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import islice
from typing import Any

from durable_queue._batches.keys import CallKey, CallKeys
from durable_queue._batches.passed import PassedTasks
from durable_queue._batches.shared_call import Member, SharedCall
from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.limits.start import Start
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.tasks import StoredTask

LEAST_ROOM = 0.1
"""The places of hits are filled again only while this share of a call is free.

With one free place, a long row of hits would need a write for each hit.
"""


class Pool:
    """The attempts with one key that are in no call yet.

    Attributes:
        task: one of its tasks, which stands for the pool in the limits.
        partners: the ids of the only tasks that its search has to look at; None for all ready tasks.
        members: the attempts, in the order of their claims.
        starts: its reservations in the rates, one for each slot that it takes.
        takes_repetitions: whether a cached task may join although an equal one is under way.
    """

    def __init__(
        self, merging: Merging, key: CallKey, task: StoredTask, partners: Sequence[str] | None
    ) -> None:
        self.merging, self.key, self.task, self.partners = merging, key, task, partners
        self.members: dict[Member, None] = {}
        self.starts: list[Start] = []
        self.takes_repetitions = False
        self._size = key.size
        self._arrived: set[Member] = set()
        # Whether a search may find further tasks.
        self._may_grow = partners is None or bool(partners)
        # Whether the last search has left no task of the function ready.
        self._has_taken_all = False
        # Whether a member has left since the last call, as a hit does.
        self._has_lost_member = False
        # During a wait, a pool begins only if its call seems to be full.
        self._has_begun_in_wait = merging.limiter.waits.is_on(task.type)

    @property
    def room(self) -> int:
        """How many further members its slots have room for."""
        return len(self.starts) * self._size - len(self.members)

    def add(self, member: Member) -> None:
        """Take a new attempt."""
        self.members[member] = None
        if self.room < 0:
            self.starts.append(self.merging.limiter.expect_shared_call(member.task, self.key.rates))

    def arrive(self, member: Member) -> None:
        """Note that the call need not wait for a member any longer."""
        if member in self.members:
            self._arrived.add(member)
            self._settle()

    def remove(self, member: Member) -> None:
        """Take out an attempt that has ended without a call."""
        if member in self.members:
            del self.members[member]
            self._arrived.discard(member)
            self._has_lost_member = True
            if self.room >= self._size:
                self.starts.pop().end()
            self._settle()

    def note_search(self, found: Iterable[StoredTask], *, may_find_more: bool, has_taken_all: bool) -> None:
        """Take the answer of a search, whose claims are not stored yet."""
        self._may_grow, self._has_taken_all = may_find_more, has_taken_all
        self.merging.expected.update((task.id, self) for task in found)

    def stop_growing(self) -> None:
        """Make the next call with the members that it has."""
        self._may_grow = self._has_taken_all = False

    def end_search(self) -> None:
        """Go on, because the write of the search is over and the attempts of its claims have joined."""
        if self in self.merging.asking:
            del self.merging.asking[self]
            self.merging.expected.clear()
            self._settle()

    def _settle(self) -> None:
        """Make the call that is due, or ask for further members."""
        merging = self.merging
        if len(self._arrived) >= self._size:
            self._make_call()
        if self in merging.asking or len(self._arrived) < len(self.members):
            return
        is_full_enough = self._has_lost_member and self.room < LEAST_ROOM * self._size
        if self.members and self._may_grow and not is_full_enough:
            merging.ask(self)
            return
        if self.members:
            has_to_wait = self._has_begun_in_wait and merging.limiter.waits.is_on(self.task.type)
            # Without a hit nothing has changed, so the same tasks would be claimed again at once.
            self._make_call(is_put_back=has_to_wait and self._has_lost_member and not is_full_enough)
        del merging.pools[self.key]

    def _make_call(self, *, is_put_back: bool = False) -> None:
        members = list(islice(filter(self._arrived.__contains__, self.members), self._size))
        for member in members:
            del self.members[member]
        self._arrived.difference_update(members)
        call = SharedCall(members, self.starts.pop(), is_put_back=is_put_back)
        self.merging.calls[call] = None
        task_type = self.key.task_type
        assert task_type.batched is not None
        if self._has_taken_all and len(members) < self._size and call.leader is not None:
            self.merging.limiter.waits.begin(task_type.name, task_type.batched.wait)
        self.partners, self._may_grow = None, True
        self.takes_repetitions = self._has_taken_all = self._has_lost_member = False


class Merging:
    """The pools and the shared calls of one queue.

    Args:
        services: those of its attempts.
        wake: wakes its worker.

    Attributes:
        pools: by key.
        asking: the pools that wait for a search.
        expected: by task id, the pool for which a search has claimed the task, during the write of that claim.
        calls: those that hold a slot.
        members: all attempts of batched functions whose outcomes are not stored.
    """

    def __init__(self, services: Services, wake: Callable[[], None]) -> None:
        self.limiter, self.keys = services.limiter, CallKeys(services)
        self.passed = PassedTasks()
        self.pools: dict[CallKey, Pool] = {}
        self.asking: dict[Pool, None] = {}
        self.expected: dict[str, Pool] = {}
        self.calls: dict[SharedCall[Any], None] = {}
        self.members: set[Any] = set()
        self._wake = wake

    def add(self, member: Member, task_type: TaskType) -> Pool:
        """Put a new attempt into the pool of its key, and return that pool."""
        task, partners = member.task, self.passed.take_partners(member.task)
        if (pool := self.expected.pop(task.id, None)) is None:
            key = self.keys.of(task, task_type, task.attempts)
            if (pool := self.pools.get(key)) is None:
                pool = self.pools[key] = Pool(self, key, task, partners)
        self.keys.note_claimed(task)
        self.members.add(member)
        pool.add(member)
        return pool

    def release(self, member: Member, call: SharedCall[Any] | None) -> None:
        """Forget an attempt that holds no share of a slot any more."""
        self.members.discard(member)
        if call is not None:
            del call.unwritten[member]
            if not call.unwritten:
                self.calls.pop(call, None)

    def holders(self, ending: Collection[object]) -> list[StoredTask]:
        """Return one task for each slot that is taken once the outcomes of some attempts are stored."""
        # Copies, because the gauges ask from another thread.
        calls, pools, ended = list(self.calls), list(self.pools.values()), set(ending)
        staying = [call.task for call in calls if not (ended and call.unwritten.keys() <= ended)]
        return staying + [pool.task for pool in pools for _ in range(len(pool.starts))]

    def ask(self, pool: Pool) -> None:
        """Have the worker search further tasks for a pool."""
        self.asking[pool] = None
        self._wake()

    def drop(self) -> None:
        """Make no further call, because the queue has dropped its attempts."""
        self.asking.clear()
        for pool in self.pools.values():
            pool.members.clear()
            for start in pool.starts:
                start.end()
