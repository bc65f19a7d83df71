"""The work of the queue reads a few rows however many are stored, whatever the statistics say (S3.5)."""

import sys
from itertools import product

import attrs
import pytest

from durable_queue import Delete, Save, TaskStatus, Update
from durable_queue.postgres import PostgresEnqueuer
from durable_queue.postgres._calls import SELF_CONTAINED
from durable_queue.postgres._link import _PLANNING, Link
from durable_queue.storage import KnownDependents, Preconditions, SetLimitNotes, StoredStep, TaskFilter
from tests.helpers.support import Work
from tests.stress.benchmarks.filling import LATER, NOW, id_of, put, ready, record

MANY = 300

ROWS_READ = """
SELECT sum(pg_stat_get_xact_tuples_returned(oid))::bigint
FROM pg_class WHERE relnamespace = current_schema()::regnamespace
"""


def backlog():
    kinds = [
        {"type": "other", "priority": 1},
        {"limit_key": "busy", "group": "large"},
        {"priority": 9, "next_attempt_at": LATER, "expires_at": LATER},
        {"status": TaskStatus.COMPLETED, "deduplication_key": "used", "name": "old"},
        {"status": TaskStatus.WAITING, "depends_on": [id_of(2)]},
    ]
    for place, fields in enumerate(kinds):
        yield from ready(MANY, first=1 + place * MANY, **fields)
    yield record(9000, status=TaskStatus.WAITING, depends_on=[id_of(n) for n in range(3, 2 * MANY)])
    yield record(9001, limit_key="rare", group="small", name="new", deduplication_key="used")


def calls(storage):
    claimed = record(3, type="other", priority=1, status=TaskStatus.RUNNING)
    holding = Preconditions(
        holders={"used": [id_of(9001)]},
        statuses={id_of(5): {TaskStatus.PENDING}},
        dependents=[KnownDependents([id_of(1)], [])],
    )
    new = record(9002, depends_on=[id_of(5)])
    return {
        "read_ahead": lambda: storage.read_ahead(NOW, 5),
        "read_past": lambda: storage.read_past(NOW, 5, {id_of(1)}),
        "past, of a type": lambda: storage.read_past(NOW, 5, {id_of(1)}, types=["job"]),
        "get_ready": lambda: storage.get_ready(NOW, 5),
        "of a type": lambda: storage.get_ready(NOW, 5, types=["job"]),
        "of a key": lambda: storage.get_ready_of_keys(NOW, 5, "job", ["rare"]),
        "types": lambda: storage.get_ready_types(NOW),
        "heads": lambda: storage.get_key_heads(NOW, "job"),
        "heads since": lambda: storage.get_key_heads(NOW, "job", (2**64 + 2**62, NOW)),
        "wake": storage.get_next_wake_at,
        "expiry": storage.get_next_expiry_at,
        "expired": lambda: storage.get_expired(NOW, 5),
        "held": lambda: storage.get_held_ids("Error"),
        "sequence": storage.get_max_sequence,
        "many": lambda: storage.get_many([id_of(1), id_of(2)]),
        "holder": lambda: storage.find_active_by_deduplication_key("used"),
        "judgeable": lambda: storage.get_judgeable([id_of(3)]),
        "blocked": lambda: storage.get_blocked_by([id_of(3)]),
        "dependent ids": lambda: storage.get_dependent_ids([id_of(3)]),
        "page": lambda: storage.get_by_status(TaskStatus.PENDING, limit=5, after=record(2 * MANY)),
        "group": lambda: storage.get_by_group("small"),
        "minutes": lambda: storage.count_by_minute(TaskStatus.COMPLETED, NOW, 5),
        "groups": lambda: storage.get_groups(5),
        "type": lambda: storage.get_matching(TaskFilter(type="job"), limit=5),
        "name": lambda: storage.get_matching(TaskFilter(name="new"), newest_first=True, limit=5),
        "only held": lambda: storage.get_matching(TaskFilter(only_held=True), limit=5),
        "claim": lambda: storage.apply([Update(claimed)]),
        "notes": lambda: storage.apply([SetLimitNotes({"1": "2", "2": None})]),
        "step": lambda: storage.save_steps([StoredStep(claimed.id, claimed.created_at, "one", "1")]),
        "outcome": lambda: storage.apply([Update(attrs.evolve(claimed, status=TaskStatus.COMPLETED))]),
        "enqueue": lambda: storage.apply([Save(new, preconditions=holding)]),
        "delete": lambda: storage.apply([Delete(new.id, preconditions=holding)]),
        "poll": storage.changes_elsewhere,
    }


@pytest.mark.parametrize("analyzed", ["never", "when empty", "when idle", "now"])
async def test_no_call_walks_a_backlog(open_postgres, postgres, schema, analyzed):
    async with open_postgres() as storage:
        connection = storage._opened.connection
        postgres.execute(f"ALTER TABLE {schema}.tasks SET (autovacuum_enabled = off)")
        postgres.execute(f"ALTER TABLE {schema}.edges SET (autovacuum_enabled = off)")
        if analyzed == "when idle":
            await put(storage, ready(MANY, first=5000, status=TaskStatus.COMPLETED))
        if analyzed.startswith("when"):
            postgres.execute(f"VACUUM ANALYZE {schema}.tasks, {schema}.edges")
        await storage.acquire_consumer()
        await storage.changes_elsewhere()
        # Often enough for plans that are then kept.
        await storage.save(record(3))
        for call in [call for name, call in calls(storage).items() if name not in ("enqueue", "delete")] * 7:
            await call()
        await storage.delete(id_of(3))
        await put(storage, backlog())
        await storage.apply([SetLimitNotes(dict.fromkeys(map(str, range(MANY)), "1"))])
        if analyzed == "now":
            await connection.query("test", "ANALYZE tasks, edges")

        read = {}
        await connection.run("test", lambda: connection.use(Link.begin))
        for name, call in calls(storage).items():
            [(before,)] = await connection.query("test", ROWS_READ)
            await call()
            read[name] = (await connection.query("test", ROWS_READ))[0][0] - before

    assert min(read["get_ready"], read["claim"]) > 0
    assert {name: rows for name, rows in read.items() if rows > MANY / 4} == {}


@pytest.mark.parametrize("analyzed", ["never", "when empty", "when idle", "now"])
async def test_no_search_in_a_group_walks_it(open_postgres, program, connect, postgres, schema, analyzed):
    """All members have the same `created_at`. The enqueuer has the planner's default settings."""
    statuses = [TaskStatus.WAITING, TaskStatus.COMPLETED, TaskStatus.CANCELLED]
    members = [
        attrs.evolve(record(n), group="item", created_at=NOW, status=statuses[n % 3])
        for n in range(1, 3 * MANY)
    ]
    read = []
    async with open_postgres() as storage:
        postgres.execute(f"ALTER TABLE {schema}.tasks SET (autovacuum_enabled = off)")
        if analyzed == "when idle":
            await put(storage, ready(MANY, first=5000, status=TaskStatus.COMPLETED))
        if analyzed.startswith("when"):
            postgres.execute(f"VACUUM ANALYZE {schema}.tasks")
        await put(storage, iter(members))
        if analyzed == "now":
            postgres.execute(f"ANALYZE {schema}.tasks")

        connection = storage._opened.connection
        await connection.run("test", lambda: connection.use(Link.begin))
        for among, backwards, after in product(
            [statuses[:1], TaskStatus], [False, True], [None, members[450]]
        ):
            wanted = TaskFilter(frozenset(among), group="item")
            [(before,)] = await connection.query("test", ROWS_READ)
            await storage.get_matching(wanted, newest_first=backwards, limit=1, after=after)
            read.append((await connection.query("test", ROWS_READ))[0][0] - before)

    db = await connect()
    await PostgresEnqueuer(db, await program()).enqueue(Work(), group="item", in_order="skip_failed")
    await db.execute(f"SET search_path = {schema}")
    read += await (await db.execute(ROWS_READ)).fetchone()

    assert 0 < min(read) <= max(read) < 20, read


async def test_the_functions_for_other_connections_bring_their_settings(open_postgres, postgres, schema):
    """The lists in Python and in the migrations have to agree. A purge of markers may scan."""
    async with open_postgres():
        query = "SELECT proname, proconfig FROM pg_proc WHERE pronamespace = %s::regnamespace"
        settings = dict(postgres.execute(query, [schema]))

    path, planning = {f"search_path={schema}, pg_temp"}, {f"{name}={one}" for name, one in _PLANNING.items()}
    for function in SELF_CONTAINED:
        assert set(settings[function]) >= (path if function == "purge_markers" else path | planning), function


async def test_a_limit_may_exceed_32_bits(program):
    queue = await program()
    await queue.enqueue(Work(), group="mail")

    assert await queue.groups(limit=sys.maxsize) == ["mail"]
