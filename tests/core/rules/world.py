"""Records in a dict, and a way to run a rule over them without an event loop."""

from collections import Counter
from datetime import UTC, datetime, timedelta

from durable_queue import Capability, DependencyFailurePolicy, Save, StoredTask, TaskStatus, Update
from durable_queue._core.rules.dependencies import DependencyState
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.boundary import StorageBoundary
from durable_queue._core.storage.ordering import order_key
from durable_queue.errors import CorruptRecordError

CANCEL, FAIL, RUN = DependencyFailurePolicy.CANCEL, DependencyFailurePolicy.FAIL, DependencyFailurePolicy.RUN
POLICIES = (CANCEL, FAIL, RUN)
TERMINAL = (TaskStatus.COMPLETED, TaskStatus.FAILED, TaskStatus.CANCELLED)
NOW = datetime(2030, 1, 1, 12, tzinfo=UTC)
EARLIER = NOW - timedelta(hours=1)


def record(task_id, *depends_on, **fields):
    """Make a record: waiting when it depends on something, else pending."""
    fields.setdefault("status", TaskStatus.WAITING if depends_on else TaskStatus.PENDING)
    fields.setdefault("created_at", EARLIER)
    return StoredTask(id=task_id, depends_on=depends_on, **{"type": "work", **fields})


class World:
    """The reads of a storage that is not atomic, leaving out whatever the contract allows.

    Attributes:
        stored: the records by id.
        unreadable: ids of records that cannot be read.
        reads: how often each record was read by id.
        checkpoints: how often a rule has given the event loop a turn.
        longest_run: the most records that were changed between two of those.
    """

    capabilities = Capability.NONE
    has_steps = False

    def __init__(self, *records):
        self.stored = {task.id: task for task in records}
        self.unreadable = set()
        self.reads = Counter()
        self.checkpoints = self.longest_run = self.dependent_queries = 0

    async def get_by_status(self, status, *, limit=None, after=None):
        later = (task for task in self.stored.values() if after is None or order_key(task) > order_key(after))
        return sorted((task for task in later if task.status is status), key=order_key)[:limit]

    def run(self, rule, tx):
        """Run a rule whose transaction lies over this world, and return what it returns; nothing is stored."""
        tx.storage = StorageBoundary(self)
        while True:
            before = len(tx.journal)
            try:
                rule.send(None)
            except StopIteration as stop:
                return stop.value
            finally:
                self.longest_run = max(self.longest_run, len(tx.journal) - before)
            self.checkpoints += 1

    def decide(self, rule, *args, **options):
        """Return the answer of a rule in a transaction of its own; nothing is stored."""
        tx = Transaction(StorageBoundary(self), NOW)
        return self.run(rule(tx, *args, **options), tx)

    async def get_max_sequence(self):
        return max((task.sequence for task in self.stored.values()), default=0)

    async def get(self, task_id):
        if task_id in self.unreadable:
            raise CorruptRecordError("damaged", task_id=task_id)
        return self.stored.get(task_id)

    async def get_many(self, ids):
        self.reads.update(ids)
        return {task_id: self.stored[task_id] for task_id in ids if task_id in self.stored}

    async def find_active_by_deduplication_key(self, key):
        holders = [t for t in self.stored.values() if t.deduplication_key == key and t.status not in TERMINAL]
        return min(holders, key=in_order, default=None)

    async def get_waiting_dependents_of(self, ids):
        return _waiting(self.stored.values(), ids)

    async def get_judgeable(self, ids):
        return [task for task in _waiting(self.stored.values(), ids) if not self._has_other_active(task, ids)]

    async def get_blocked_by(self, ids):
        return [
            task
            for task in _waiting(self.stored.values(), ids)
            if not all(task.tolerates(id_) for id_ in ids if id_ in task.depends_on)
        ]

    async def get_dependent_ids(self, ids):
        self.dependent_queries += 1
        wanted = set(ids)
        return [task.id for task in self.stored.values() if not wanted.isdisjoint(task.depends_on)]

    async def get_by_group(self, group, *, status):
        return [t for t in self.stored.values() if t.group == group and status in (None, t.status)]

    async def get_ready(self, now, limit, *, types):
        assert types is None
        ready = [task for task in self.stored.values() if _is_ready(task, now)]
        return sorted(ready, key=lambda task: (-task.priority, *in_order(task)))[:limit]

    async def get_expired(self, now, limit):
        return [task for task in self.stored.values() if _is_overdue(task, now)][:limit]

    def write(self, tx):
        """Store what a transaction has decided."""
        for change in tx.changes():
            self.write_one(change)

    def write_one(self, change):
        """Carry out one change, strictly."""
        if isinstance(change, Save):
            assert change.task.id not in self.stored
            self.stored[change.task.id] = change.task
        elif isinstance(change, Update):
            assert change.task.id in self.stored
            self.stored[change.task.id] = change.task
        else:
            self.stored.pop(change.task_id, None)

    def statuses(self):
        """Return the status of every record, as its name in lower case."""
        return {task_id: task.status.name.lower() for task_id, task in self.stored.items()}

    def _has_other_active(self, task, ids):
        # As the storage knows it: it has not seen the transaction.
        others = [self.stored.get(other) for other in task.depends_on if other not in ids]
        return any(other is not None and other.status not in TERMINAL for other in others)


def new_transaction():
    """Make an empty transaction at `NOW`."""
    return Transaction(StorageBoundary(World()), NOW)


def expected_status(name, edges, policies, ended):
    """S4.1-S4.4: what a task is, given how those that ran, or were cancelled by the user, have ended."""
    if name in ended:
        return ended[name]
    states = [expected_status(dependency, edges, policies, ended) for dependency in edges[name]]
    bad = [state for state in states if state in ("failed", "cancelled")]
    if bad and policies[name] is CANCEL:
        return "cancelled"
    if bad and policies[name] is FAIL:
        return "failed"
    if all(state in ("completed", "failed", "cancelled") for state in states):
        return "pending"
    return "waiting"


def in_order(task):
    """Oldest first, then sequence, then id."""
    return (task.created_at, task.sequence, task.id)


def states(**statuses):
    """Make the states of dependencies that ended by themselves."""
    return {task_id: DependencyState(status, task_id) for task_id, status in statuses.items()}


def stranded(stored):
    """Yield the waiting tasks whose verdict is due by S2.10, S4.2 and S4.3."""
    for task in stored.values():
        if task.status is not TaskStatus.WAITING:
            continue
        states = [stored[d].status if d in stored else None for d in task.depends_on]
        ended = [state for state in states if state is None or state in TERMINAL]
        needed = [stored[d].status if d in stored else None for d in task.depends_on if d not in task.behind]
        bad = [state for state in needed if state in (None, TaskStatus.FAILED, TaskStatus.CANCELLED)]
        if len(ended) == len(states) or (bad and task.on_dependency_failure is not RUN):
            yield task.id


def _waiting(tasks, ids):
    wanted = set(ids)
    found = [t for t in tasks if t.status is TaskStatus.WAITING and wanted & set(t.depends_on)]
    return sorted(found, key=in_order)


def _is_ready(task, now):
    claimable = task.status in (TaskStatus.PENDING, TaskStatus.RETRY_SCHEDULED) and not task.held
    return claimable and (task.next_attempt_at is None or task.next_attempt_at <= now)


def _is_overdue(task, now):
    unstarted = task.attempts == 0 and task.status not in (*TERMINAL, TaskStatus.RUNNING)
    return unstarted and task.expires_at is not None and task.expires_at <= now
