"""The row cache: it saves a SELECT, and is not trusted once a row may have changed."""

import sqlite3

import attrs
import pytest

from durable_queue import (
    Delete,
    Save,
    StorageError,
    TaskAlreadyExistsError,
    TaskNotFoundError,
    TaskStatus,
    Update,
)
from durable_queue_sqlite._sql.row_cache import MAX_ROWS, MAX_TEXT
from tests.sqlite.support import T0, execute, ids, on_connection, query, save_all, task, waiting

pytestmark = pytest.mark.slow

RUNNING, COMPLETED, WAITING = TaskStatus.RUNNING, TaskStatus.COMPLETED, TaskStatus.WAITING

A = task("a", sequence=1, group="g", deduplication_key="k", depends_on=["root"])


def claimed(record):
    """Return what the queue writes when it starts a task."""
    return attrs.evolve(record, status=RUNNING, attempts=1)


@pytest.fixture(params=["insert", "update", "read ahead"])
async def a(request, storage, other):
    """`A` as the storage returns it, having entered the row cache in each of the possible ways."""
    record = A
    await (storage if request.param == "insert" else other).save(A)
    if request.param == "update":
        await storage.update(A)
    elif request.param == "read ahead":
        # A write first, or the next one would notice the other connection's commit and clear the cache.
        await storage.delete("absent")
        (record,) = (await storage.read_ahead(T0, 9)).tasks
    assert cached(storage) == {"a"}
    assert record == A
    return record


def cached(storage):
    return set(storage._connection._session.cache._known)


async def statements_of(storage, call):
    """Return what is executed for a call, transactions and the look at others left out."""
    seen = []
    await on_connection(storage, lambda database: database.set_trace_callback(seen.append))
    await call
    await on_connection(storage, lambda database: database.set_trace_callback(None))
    seen = [" ".join(statement.split()) for statement in seen]
    return [text for text in seen if not text.startswith(("BEGIN", "COMMIT", "PRAGMA data_version"))]


async def open_edges(storage):
    """Return the ids that are dependencies taken for active."""
    rows = await query(storage, "SELECT DISTINCT dependency_id FROM edges WHERE open = 1 ORDER BY 1")
    return [row[0] for row in rows]


async def test_what_is_known_is_written_without_a_look(storage, a):
    """S3.7: a claim of a row that is known, and its end, are one statement each, and one for the result."""
    claim = await statements_of(storage, storage.update(claimed(a)))
    done = attrs.evolve(claimed(a), status=COMPLETED, result=1)
    end = await statements_of(storage, storage.update(done))

    assert [statement[:40] for statement in claim] == ["UPDATE tasks SET (status, stage, updated"]
    assert [statement[:40] for statement in end] == [claim[0][:40], end[1][:40]]
    assert end[1].startswith("INSERT INTO results")
    assert await storage.get("a") == done
    assert cached(storage) == set()


CHANGES = {
    "type": {"type": "another"},
    "payload": {"payload": {"of": "another"}},
    "result": {"result": 7},
    "priority": {"priority": 3},
    "created_at": {"created_at": T0.replace(year=2020), "updated_at": T0},
    "sequence": {"sequence": 2},
    "deduplication_key": {"deduplication_key": None},
    "group": {"group": "another"},
    "depends_on": {"depends_on": ("x",)},
    "state": {"status": RUNNING, "attempts": 4, "held": True},
}


@pytest.mark.parametrize("field", CHANGES)
async def test_another_connection_changed_it(storage, other, a, field):
    """S10.3: a record is written whole when another connection has changed any part of it in between."""
    changed = attrs.evolve(a, **CHANGES[field])
    await other.update(changed)
    await storage.update(claimed(a))

    assert await other.get("a") == claimed(a)
    assert await other.get_dependents("x") == []


async def test_another_program_changed_it(storage, a, path):
    """S10.3: whoever commits to the file, what is known is doubted."""
    execute(path, "UPDATE tasks SET rank = 9, depends_on = '[\"x\"]'")
    execute(path, "UPDATE payloads SET text = '{}'")
    await storage.update(claimed(a))

    assert await storage.get("a") == claimed(a)


async def test_another_connection_deleted_it(storage, other, a):
    """C3.3: an update of a row that another connection has deleted is refused, and an insert is none of an old row."""
    await other.delete("a")
    with pytest.raises(TaskNotFoundError):
        await storage.update(claimed(a))
    await storage.save(claimed(a))

    assert await other.get_all() == [claimed(a)]


async def test_another_connection_deleted_it_and_stored_it_again(storage, other, a):
    """C3.3, C3.4: the update goes to the row that the id has now."""
    await other.apply([Delete("a"), Save(task("b", sequence=2))])
    await other.save(attrs.evolve(A, priority=4))
    with pytest.raises(TaskAlreadyExistsError):
        await storage.save(claimed(a))
    await storage.update(claimed(a))

    assert await other.get_all() == [claimed(a), task("b", sequence=2)]


async def test_another_connection_made_something_depend_on_it(storage, other, a):
    """S4.2, S7.14: the end of a task closes the edge that another connection has added since."""
    await other.apply([Save(task("b")), Save(waiting("child", "a", "b"))])
    await storage.update(attrs.evolve(claimed(a), status=COMPLETED))

    assert await open_edges(storage) == ["b"]
    assert ids(await storage.get_judgeable(["b"])) == ["child"]


@pytest.mark.parametrize("together", [True, False])
async def test_own_dependents_are_noted(storage, a, together):
    """S4.2: the end of a task closes the edges that were added after it was known, in the same list or later."""
    added = [
        Save(waiting("first", "a")),
        Save(task("second")),
        Update(waiting("second", "a")),
    ]
    if together:
        await storage.apply([*added, Update(claimed(a))])
    else:
        for change in added:
            await storage.apply([change])
    assert await open_edges(storage) == ["a"]
    await storage.update(attrs.evolve(claimed(a), priority=3))
    await storage.update(attrs.evolve(claimed(a), status=COMPLETED))
    assert await open_edges(storage) == []
    await storage.update(A)

    assert await open_edges(storage) == ["a"]


async def test_dependents_are_known_when_a_task_is_read_ahead(storage, other):
    """S4.2: a task that is read ahead with its dependents closes their edges when it ends, without a look."""
    await other.apply([Save(A), Save(waiting("child", "a"))])
    await storage.delete("absent")
    (a,) = (await storage.read_ahead(T0, 9)).tasks
    await storage.update(claimed(a))
    end = await statements_of(storage, storage.update(attrs.evolve(claimed(a), status=COMPLETED)))

    assert [statement[:12] for statement in end] == ["UPDATE tasks", "UPDATE edges"]
    assert await open_edges(storage) == []


@pytest.mark.parametrize("fault", ["a statement", "the commit"])
async def test_a_transaction_that_was_rolled_back_is_not_known(storage, a, fault):
    """C9.7, S10.3: after a list that was undone, the same list is written in full."""
    changes = [
        Update(attrs.evolve(claimed(a), priority=5, payload={"new": 1}, result=2)),
        Save(task("b", depends_on=["a"], status=WAITING)),
        Delete("absent"),
    ]
    if fault == "a statement":
        trigger = "CREATE TRIGGER fault BEFORE INSERT ON edges BEGIN SELECT RAISE(ABORT, 'injected'); END"
        await query(storage, trigger)
    else:
        await on_connection(storage, lambda database: database.set_authorizer(_no_commit))
    for _ in range(2):
        with pytest.raises(StorageError, match=r"injected|not authorized"):
            await storage.apply(changes)
        assert await storage.get_all() == [A]
    await on_connection(storage, lambda database: database.set_authorizer(None))
    await query(storage, "DROP TRIGGER IF EXISTS fault")
    await storage.apply(changes)

    assert await storage.get_all() == [task("b", depends_on=["a"], status=WAITING), changes[0].task]
    assert await open_edges(storage) == ["a"]


def _no_commit(action, first, *_):
    refused = action == sqlite3.SQLITE_TRANSACTION and first == "COMMIT"
    return sqlite3.SQLITE_DENY if refused else sqlite3.SQLITE_OK


class LosesTheAnswer:
    """A connection whose first commit is done and then fails, as when the disk goes away at that moment."""

    def __init__(self, database):
        self.database = database
        self.has_failed = False

    def execute(self, statement, *parameters):
        cursor = self.database.execute(statement, *parameters)
        if statement == "COMMIT" and not self.has_failed:
            self.has_failed = True
            raise sqlite3.OperationalError("disk I/O error")
        return cursor

    def __getattr__(self, name):
        return getattr(self.database, name)


@pytest.mark.parametrize("field", CHANGES)
async def test_after_a_commit_of_unknown_outcome_nothing_is_known(storage, a, field):
    """S10.3, S10.5: a write that was done although it failed does not show in the next one."""
    link = storage._connection
    link._session._database = LosesTheAnswer(link._session.database)
    changed = attrs.evolve(a, **CHANGES[field])
    with pytest.raises(StorageError, match="disk I/O error"):
        await storage.update(changed)
    assert await storage.get("a") == changed
    await storage.update(claimed(a))

    assert await storage.get("a") == claimed(a)


async def test_an_insert_of_unknown_outcome_keeps_its_row_number(storage):
    """S10.3: the next insert does not use it again."""
    storage._connection._session._database = LosesTheAnswer(storage._connection._session.database)
    with pytest.raises(StorageError, match="disk I/O error"):
        await storage.save(task("a"))
    await storage.save(task("b"))

    assert ids(await storage.get_all()) == ["a", "b"]


@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize("end", ["delete", "complete and delete"])
async def test_deleted_and_stored_again_under_the_same_id(storage, a, together, end):
    """C3.7, C9.2: a new record under an old id shares nothing with the old one, in one list or several."""
    again = task("a", priority=2, payload={"second": True})
    changes = [Update(attrs.evolve(a, status=COMPLETED, result=1))] if end != "delete" else []
    changes += [Delete("a"), Save(again)]
    if together:
        await storage.apply(changes)
    else:
        for change in changes:
            await storage.apply([change])
    assert await storage.get_all() == [again]
    await storage.update(attrs.evolve(again, attempts=1))

    assert await storage.get_all() == [attrs.evolve(again, attempts=1)]
    assert await storage.get_dependents("root") == []


async def test_a_payload_goes_forth_and_back(storage, a):
    """C3.4: the payload of the last update is what is stored, also when it was stored before."""
    first, second = attrs.evolve(a, payload={"n": 1}), attrs.evolve(a, payload={"n": 2})
    for record in (first, second, a, first, attrs.evolve(a, payload=a.payload)):
        await storage.update(record)
        assert await storage.get("a") == record


@pytest.mark.parametrize("field", CHANGES)
async def test_every_field_goes_forth_and_back(storage, a, field):
    """C3.4: the record of the last update is what is stored, also when it was stored before."""
    changed = attrs.evolve(a, **CHANGES[field])
    for record in (changed, a, claimed(changed), claimed(a), changed):
        await storage.update(record)
        assert await storage.get("a") == record
        assert ids(await storage.get_dependents("root")) == (["a"] if "root" in record.depends_on else [])


async def test_a_result_comes_and_goes(storage, a):
    """C3.4: a result that the last update does not have is not stored."""
    for result in (1, None, "x", "y", None, None, 3):
        record = attrs.evolve(a, result=result)
        await storage.update(record)
        assert await storage.get("a") == record
    # It is read ahead with its result, and loses it.
    await storage.delete("absent")
    assert (await storage.read_ahead(T0, 1)).tasks == [record]
    await storage.update(A)
    assert await storage.get("a") == A


async def test_a_save_of_what_is_known(storage, a):
    """C3.2, C9.3, C9.4: in a list an equal record counts as done and another is refused; `save` refuses both."""
    await storage.apply([Save(A)])
    for call in (storage.save(A), storage.save(claimed(a)), storage.apply([Save(claimed(a))])):
        with pytest.raises(TaskAlreadyExistsError):
            await call

    assert await storage.get_all() == [A]


async def test_more_rows_than_are_known(storage):
    """C9.1: lists of more rows than are remembered are written like any other; the memory stays bounded."""
    count = MAX_ROWS + 300
    records = [task(f"t{n:05}", sequence=n) for n in range(count)]
    await save_all(storage, records)
    assert cached(storage) == {record.id for record in records[-MAX_ROWS:]}
    steps = [
        lambda record: attrs.evolve(record, priority=record.sequence % 3),
        lambda record: attrs.evolve(record, payload={"n": record.sequence}, result=1),
        lambda record: attrs.evolve(record, result=None, interruptions=record.sequence % 2),
        lambda record: attrs.evolve(record, payload={}, group="g") if record.sequence % 2 else record,
    ]
    for step in steps:
        records = [step(record) for record in records]
        await storage.apply([Update(record) for record in records])
        assert await storage.get_all() == records
        assert len(cached(storage)) == MAX_ROWS
    # The first ones are not known, the last ones are.
    await storage.apply([Delete(records[0].id), Delete(records[-1].id)])
    with pytest.raises(TaskNotFoundError):
        await storage.update(records[-1])
    assert await storage.get_all() == records[1:-1]


async def test_large_payloads_are_not_kept(storage):
    """C9.1: what is remembered has a bound in characters too, and the largest payload is written like any other."""
    large = [task(f"t{n}", sequence=n, payload={"text": str(n) * (MAX_TEXT // 4)}) for n in range(6)]
    huge = task("huge", sequence=9, payload={"text": "x" * MAX_TEXT})
    records = {record.id: record for record in (*large, huge)}
    await save_all(storage, records.values())
    longer = [attrs.evolve(record, payload={"text": "y" * (MAX_TEXT // 3)}) for record in large]
    shorter = [attrs.evolve(record, payload={"n": record.sequence}) for record in large]
    for record in (*large[:3], *longer[:3], *shorter[:3], huge, *longer[3:], attrs.evolve(huge, attempts=1)):
        await storage.update(record)
        records[record.id] = record
        cache = storage._connection._session.cache
        assert cache._text == sum(len(known.payload or "") for known in cache._known.values())
        assert cache._text <= MAX_TEXT

    # Not in the assert itself: a failure would print the payloads.
    same = await storage.get_all() == sorted(records.values(), key=lambda record: record.sequence)
    assert same
