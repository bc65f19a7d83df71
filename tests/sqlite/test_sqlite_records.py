"""Rows: every field comes back, and a row that cannot be read harms nobody else."""

from datetime import UTC, datetime, timedelta

import attrs
import pytest

from contract_tests._base import full_task
from durable_queue import CorruptRecordError, Delete, PayloadError, Save, ScheduleRule, StoredTask, TaskStatus
from durable_queue.storage import Children
from durable_queue_sqlite import SqliteQueueStorage
from tests.sqlite.support import HOUR, SECOND, T0, execute, ids, save_all, task

_FAILURE = attrs.evolve(full_task().last_failure, error="no\0 such \ud800 thing")
FULL = full_task(
    payload={"ü": [1, 2.5, None, True, {"deep": "日本"}]},
    created_at=datetime(1969, 12, 31, 23, 59, 59, 999_999, tzinfo=UTC),
    updated_at=datetime.max.replace(tzinfo=UTC),
    sequence=2**62,
    next_attempt_at=datetime.min.replace(tzinfo=UTC),
    started_at=datetime(1970, 1, 1, tzinfo=UTC),
    deduplication_key="0",
    name="ü",
    attempts_reset=True,
    key="0",
    limit_key="0",
    parent_id="ü",
    tolerated=frozenset({"ü", "0"}),
    children=Children(ids={"a", "ü", 'quo"te', "0"}, tolerated={"a"}, own_dependencies=1),
    cancelled_with_parent=True,
    metadata={"ü": "\0"},
    call_form=("", "ü", "**options"),
    **dict.fromkeys(["is_input", "inherits_group", "has_turn_time", "held_with_owner", "runs_once"], True),
    is_replacing=True,
    try_until=datetime(2030, 1, 1, 0, 0, 0, 1, tzinfo=UTC),
    has_ordered_owner=True,
    in_order=True,
    is_strict=True,
    is_reserve=True,
    graph_digest="0",
    limits_from=datetime(2029, 1, 1, 0, 0, 0, 1, tzinfo=UTC),
    lacks_call=True,
    **dict.fromkeys(["turn", "behind", "outlasts", "held_spawns"], frozenset({"ü", "a"})),
    payload_facts='{".ü":{"unset":["a"]}}',
    result_facts='{"makers":["load"]}',
    last_failure=_FAILURE,
    priority=-(2**31),
    depends_on=("z", "a", "ü", 'quo"te', "0"),
    result=[None, {"r": 1}],
    failures=(_FAILURE, attrs.evolve(_FAILURE, stack_trace=None, cause_task_id=None)),
    schedule=ScheduleRule(name="ü", every=timedelta(microseconds=1)),
)


@pytest.mark.medium
@pytest.mark.parametrize("name", [field.name for field in attrs.fields(StoredTask)])
async def test_every_field_comes_back(path, name):
    """S1.2: each field survives on its own, by save and by update, and goes back to its default."""
    alias = next(field.alias for field in attrs.fields(StoredTask) if field.name == name)
    plain = task("full")
    # `FULL` has a deduplication key, which no task at the front has.
    value = name == "reached_front" or getattr(FULL, name)
    changed = plain if name == "id" else attrs.evolve(plain, **{alias: value})
    assert name == "id" or getattr(changed, name) != getattr(plain, name), "give it a value in FULL"
    async with SqliteQueueStorage(path, synchronous="NORMAL") as storage:
        await storage.save(changed)
        assert attrs.astuple(await storage.get("full")) == attrs.astuple(changed)
        await storage.update(plain)
        assert attrs.astuple(await storage.get("full")) == attrs.astuple(plain)
        await storage.update(changed)
    async with SqliteQueueStorage(path, synchronous="NORMAL") as storage:
        assert attrs.astuple(await storage.get("full")) == attrs.astuple(changed)


async def test_a_full_record_comes_back(storage):
    """S1.2: all fields at once, at the ends of their ranges."""
    await storage.apply([Save(FULL)])

    assert await storage.get_all() == [FULL]
    assert (await storage.get_many(["full", "other"])) == {"full": FULL}


@pytest.mark.parametrize("text", ["{", "[1", "", "nonsense", "[]", '{"a":\ud800}'.replace("\ud800", "NaN")])
async def test_a_broken_payload_loads(storage, path, text):
    """S7.3: a payload that is no JSON object is handed on; it fails when somebody decodes it."""
    await storage.save(task("a"))
    execute(path, "UPDATE payloads SET text = ?", text)

    [found] = await storage.get_ready(T0, 1)

    assert found.payload_text == text
    with pytest.raises(PayloadError):
        _ = found.payload
    await storage.update(attrs.evolve(found, status=TaskStatus.FAILED))
    assert await storage.take_unreadable() == []


async def test_bytes_in_a_payload_that_are_no_text_fail_when_decoded(storage, path):
    """S7.3: a payload that is no UTF-8 is no different from one that is no JSON."""
    await storage.apply([Save(task("a")), Save(task("b"))])
    execute(
        path,
        """UPDATE payloads SET text = CAST(x'7b226b223a22ff227d' AS TEXT)
        WHERE "row" = (SELECT "row" FROM tasks WHERE id = 'a')""",
    )

    found = await storage.get_ready(T0, 2)

    assert ids(found) == ["a", "b"]
    with pytest.raises(PayloadError):
        _ = found[0].payload
    await storage.update(attrs.evolve(found[0], status=TaskStatus.FAILED))


MALFORMED = [
    ("retry_policy", "{", "retry_policy"),
    ("retry_policy", '{"type":"sometimes"}', "retry_policy"),
    ("retry_policy", '{"type":"fixed","maxAttempts":"3","delayMicros":1}', "retry_policy"),
    ("details", "nonsense", "details"),
    ("details", "[]", "details"),
    ("details", '{"lastFailure":{"error":1}}', "lastFailure.error"),
    ("details", '{"lastFailure":[]}', "lastFailure"),
    ("details", '{"failures":[{}]}', "failures.failedAt"),
    ("details", '{"failures":{}}', "failures"),
    ("details", '{"interruptions":true}', "interruptions"),
    ("details", '{"schedule":{"name":"a"}}', "schedule"),
    ("details", '{"schedule":{"name":"a","cron":1}}', "schedule.cron"),
    ("details", '{"lacksCall":1}', "lacksCall"),
    ("details", '{"limitsFromMicros":"1"}', "limitsFromMicros"),
    ("details", '{"cancelRequested":1}', "cancelRequested"),
    ("details", '{"handOffDeadlineMicros":9223372036854775807}', "handOffDeadlineMicros"),
    ("depends_on", "{}", "depends_on"),
    ("depends_on", "[1]", "depends_on"),
    ("relations", "[]", "relations"),
    ("relations", '{"key":1}', "key"),
    ("relations", '{"tolerated":[1]}', "tolerated"),
    ("relations", '{"children":{"needed":[],"tolerated":[]}}', "children.ownDependencies"),
    ("on_dependency_failure", 12, "on_dependency_failure"),
    ("created_at", 2**62, "created_at"),
    ("expires_at", -(2**62), "expires_at"),
    ("started_at", 2**62, "started_at"),
    ("held", 2, "held"),
    ("attempts", -1, None),
    ("type", "", None),
    ("group_name", "", None),
    ("group_name", b"\xff", "group"),
    ("status", 7, "status"),
    ("payload", None, "payload"),
]


def corrupt(path, task_id, column, value):
    """Damage one column of one row, behind the storage's back."""
    if column == "payload":
        execute(path, 'DELETE FROM payloads WHERE "row" = (SELECT "row" FROM tasks WHERE id = ?)', task_id)
    else:
        parameter = "CAST(? AS TEXT)" if isinstance(value, bytes) else "?"
        execute(path, f"UPDATE tasks SET {column} = {parameter} WHERE id = ?", value, task_id)


@pytest.mark.medium
@pytest.mark.parametrize(("column", "value", "field"), MALFORMED)
async def test_a_malformed_row_is_named_and_passed_over(storage, path, column, value, field):
    """S7.3: get raises and names the field; queries leave the record out and remember it once."""
    await storage.apply([Save(task("a")), Save(task("bad")), Save(task("c"))])
    corrupt(path, "bad", column, value)

    with pytest.raises(CorruptRecordError) as refused:
        await storage.get("bad")

    assert (refused.value.task_id, refused.value.field) == ("bad", field)
    assert ids(await storage.get_all()) == ["a", "c"]
    assert ids(await storage.get_pending()) == ["a", "c"]
    assert ids(await storage.get_ready(T0, 10)) == ["a", "c"]
    assert set(await storage.get_many(["a", "bad"])) == {"a"}
    assert [error.task_id for error in await storage.take_unreadable()] == ["bad"]
    assert await storage.take_unreadable() == []
    await storage.apply([Delete("bad")])
    assert await storage.get("bad") is None


async def test_the_counts_are_exact_whichever_status_is_the_most_frequent(storage, path):
    """The most frequent status is worked out from the total, which also has the rows with a damaged status."""
    await save_all(storage, [task("low"), task("high")])
    corrupt(path, "low", "status", -1)
    corrupt(path, "high", "status", 7)
    expected = dict.fromkeys(TaskStatus, 0)

    for count, status in enumerate(TaskStatus, 1):
        await save_all(storage, [task(f"{status}{n}", status=status) for n in range(count)])
        expected[status] = count

        assert await storage.count_by_status() == await storage.count_by_status() == expected


async def test_a_dependency_that_a_row_repeats_is_read_once(storage, path):
    await storage.save(task("a"))
    corrupt(path, "a", "depends_on", '["x","y","x"]')

    assert (await storage.get("a")).depends_on == ("x", "y")


async def test_an_unreadable_head_does_not_hide_what_follows(storage, path):
    """S7.3: a page that holds unreadable rows is followed by what comes after them, not by itself again."""
    records = [
        task(f"t{number}", sequence=number, priority=-number, expires_at=T0 + number * SECOND)
        for number in range(6)
    ]
    await save_all(storage, records)
    for number in (0, 1, 3):
        corrupt(path, f"t{number}", "details", "{")

    head = await storage.get_next_ready(T0)

    assert head is not None
    assert head.id == "t2"
    assert ids(await storage.get_ready(T0, 2)) == ["t2", "t4"]
    assert ids(await storage.get_ready(T0, 2, types=["work"])) == ["t2", "t4"]
    assert ids(await storage.get_by_status(TaskStatus.PENDING, limit=2)) == ["t2", "t4"]
    assert ids(await storage.get_by_status(TaskStatus.PENDING, limit=2, after=records[2])) == ["t4", "t5"]
    assert ids(await storage.get_expired(T0 + HOUR, 2)) == ["t2", "t4"]
    assert sorted(str(error.task_id) for error in await storage.take_unreadable()) == ["t0", "t1", "t3"]


async def test_an_unreadable_record_holds_no_key(storage, path):
    """S7.3: a key whose holder cannot be read is free, or held by the next one."""
    await storage.save(task("bad", deduplication_key="key"))
    corrupt(path, "bad", "details", "{")

    assert await storage.find_active_by_deduplication_key("key") is None
    await storage.save(task("good", deduplication_key="key", sequence=1))
    found = await storage.find_active_by_deduplication_key("key")

    assert found is not None
    assert found.id == "good"


async def test_a_save_over_an_unreadable_record_is_refused(storage, path):
    """S10.5: what cannot be read is not equal to anything."""
    await storage.save(task("bad"))
    corrupt(path, "bad", "details", "{")

    with pytest.raises(ValueError, match="already stored"):
        await storage.apply([Save(task("bad"))])
    await storage.update(task("bad", attempts=1))

    assert await storage.get("bad") == task("bad", attempts=1)


async def test_held_ids_go_by_the_last_failure_and_pass_over_malformed_rows(storage, path):
    """C4.14: an earlier failure of the type does not count, and the spacing of the JSON does not matter."""
    wanted = attrs.evolve(_FAILURE, error_type="Wanted")
    await save_all(
        storage,
        [
            *(task(name, held=True, last_failure=wanted) for name in ("malformed", "plain", "spaced")),
            task("earlier", held=True, last_failure=_FAILURE, failures=(wanted,)),
            task("no details", held=True),
        ],
    )
    execute(path, "UPDATE tasks SET details = rtrim(details, '}') WHERE id = 'malformed'")
    execute(path, """UPDATE tasks SET details = replace(details, '":', '": ') WHERE id = 'spaced'""")

    assert sorted(await storage.get_held_ids("Wanted")) == ["plain", "spaced"]
