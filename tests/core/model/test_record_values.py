"""The stored record as a value: equality, snapshots, the rules it keeps, and what its repr tells."""

import copy
import pickle
from datetime import UTC, datetime, timedelta, timezone

import attrs
import pytest

from durable_queue import PayloadError, ScheduleRule, StoredTask, TaskFailure, TaskStatus
from durable_queue._core.util.json_text import JsonText
from durable_queue.tasks import from_micros, to_micros
from tests.helpers.record_samples import AT, AT_TEXT, FAILURE, FIELDS, FULL, FULL_JSON, SECRET, task

BARE = task(
    created_at=AT + timedelta(microseconds=1),
    payload={"b": [1, None]},
    result={"ok": False},
    depends_on=("d-2", "d-1"),
    schedule=ScheduleRule(name="nightly", cron="0 3 * * *"),
)
"""Differs from FULL in every field; in these only slightly."""


@pytest.mark.parametrize("field", FIELDS)
def test_every_field_is_compared_and_frozen(field):
    """S1.2: every field counts for equality, and none can be set."""
    alias = field.removesuffix("_text")

    assert attrs.evolve(FULL) == FULL
    assert attrs.evolve(FULL, **{alias: getattr(BARE, field)}) != FULL
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        setattr(FULL, field, getattr(BARE, field))


def test_records_are_values():
    """S1.2: equal records have equal hashes, and copies are equal."""
    assert hash(StoredTask.from_json(FULL_JSON)) == hash(FULL)
    assert copy.deepcopy(FULL) == FULL
    assert pickle.loads(pickle.dumps(FULL)) == FULL


def test_equality_of_payloads_is_by_canonical_text():
    """S1.11: the order of keys does not count, the types of values do."""
    one, two = task(payload={"a": 1, "b": 2}), task(payload={"b": 2, "a": 1})

    assert one == two
    assert one.payload_text == '{"a":1,"b":2}'
    assert task(payload={"a": 1}) != task(payload={"a": True})
    assert task(payload={"a": 1}) != task(payload={"a": 1.0})
    assert task(result=1) != task(result=True)


def test_a_payload_cannot_be_changed_through_the_record():
    """S1.6: what was given, what is read, and another reading share nothing."""
    payload = {"items": [1]}
    record = task(payload=payload, result=payload)
    payload["items"].append(2)
    record.payload["items"].append(3)
    record.result["items"].append(4)
    record.to_json()["payload"]["items"].append(5)

    assert record.payload == {"items": [1]}
    assert record.result == {"items": [1]}


def test_canonical_text_is_taken_as_it_is():
    """S1.6: a storage that has the text hands it over without decoding it."""
    record = task(payload=JsonText('{"a":1}'), result=JsonText("null"))

    assert record.payload == {"a": 1}
    assert record.result is None
    assert record.result_text == "null"


@pytest.mark.parametrize("payload", [[], "x", 5, None])
def test_a_payload_is_an_object(payload):
    """S1.1: a payload is a JSON object."""
    with pytest.raises(TypeError, match="payload must be a JSON object"):
        task(payload=payload)


def test_a_payload_or_result_that_is_not_json_is_refused():
    """S2.2, S5.1: a record holds JSON only, and the path is told."""
    with pytest.raises(PayloadError, match=r"\$\.f: a value of type function is not JSON"):
        task(payload={"f": lambda: None})
    with pytest.raises(PayloadError, match=r"\$\[0\]: a value of type complex"):
        task(result=[1j])


def test_a_stored_payload_that_does_not_decode_is_an_error_of_its_own():
    """S5.2: a broken payload text is found when it is read, without repeating it."""
    for text in ("{", "[1]"):
        with pytest.raises(PayloadError) as caught:
            _ = task(payload=JsonText(text)).payload
        assert text not in str(caught.value).replace("JSON object", "")


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"id": ""}, "id must not be empty"),
        ({"type": ""}, "type must not be empty"),
        ({"attempts": -1}, "attempts must not be negative"),
        ({"sequence": -1}, "sequence must not be negative"),
        ({"group": ""}, "group must not be empty"),
        ({"deduplication_key": ""}, "deduplication_key must not be empty"),
        ({"idempotency_key": ""}, "idempotency_key must not be empty"),
        ({"depends_on": ["a", ""]}, "depends_on must not hold an empty id or the task's own"),
        ({"depends_on": ["t"]}, "depends_on must not hold an empty id or the task's own"),
    ],
)
def test_a_record_that_breaks_a_rule_is_refused(fields, message):
    """S1.5: the error names the field and the rule."""
    with pytest.raises(ValueError, match=f"^{message}$"):
        task(**fields)


def test_dependencies_are_folded_in_order():
    """S1.5: a dependency that is given twice counts once, where it was given first."""
    assert task(depends_on=["b", "a", "b", "c", "a"]).depends_on == ("b", "a", "c")


def test_one_text_is_no_list_of_dependencies():
    """S1.5: a lone text is refused instead of being taken for its letters."""
    with pytest.raises(TypeError, match="depends_on must be a list of task ids, not one string"):
        task(depends_on="abc")


@pytest.mark.parametrize(
    "field", ["created_at", "updated_at", "next_attempt_at", "hand_off_deadline", "expires_at"]
)
def test_every_instant_is_aware_and_kept_in_utc(field):
    """S1.5, S1.7: an aware datetime of any zone becomes UTC; anything else is refused by the field's name."""
    kept = getattr(task(**{field: AT.astimezone(timezone(timedelta(hours=2)))}), field)

    assert kept == AT
    assert kept.tzinfo is UTC
    with pytest.raises(TypeError, match=f"^{field} must be a datetime, not int$"):
        task(**{field: 1_900_000_000})
    with pytest.raises(ValueError, match=f"^{field} is a naive datetime; give it a time zone"):
        task(**{field: AT.replace(tzinfo=None)})
    with pytest.raises(ValueError, match=r"^failed_at is a naive datetime"):
        TaskFailure(error="", error_type="E", failed_at=AT.replace(tzinfo=None))


@pytest.mark.parametrize(
    "at",
    [
        datetime.min.replace(tzinfo=UTC),
        datetime(1960, 1, 1, 0, 0, 0, 1, tzinfo=UTC),
        datetime(1970, 1, 1, tzinfo=UTC),
        datetime(2030, 1, 1, 0, 0, 0, 500_000, tzinfo=UTC),
        datetime.max.replace(tzinfo=UTC),
    ],
    ids=str,
)
def test_instants_are_exact_to_the_microsecond(at):
    """S1.3: instants come back exact, as text of one width and as microseconds."""
    data = task(created_at=at).to_json()

    assert len(data["createdAt"]) == len(AT_TEXT)
    assert StoredTask.from_json(data).created_at == at
    assert from_micros(to_micros(at)) == at


def test_the_order_of_texts_is_the_order_of_instants():
    """S1.3: canonical times have one width, so that their text sorts as they do."""
    at = datetime(2030, 1, 1, 6, tzinfo=UTC)
    steps = [0, 1, 500_000, 500_001, 1_000_000]
    texts = [task(created_at=at + timedelta(microseconds=step)).to_json()["createdAt"] for step in steps]

    assert texts == sorted(texts)
    assert texts[2] == "2030-01-01T06:00:00.500000+00:00"


def test_repr_tells_nothing_that_an_application_put_in():
    """S1.8: repr has ids, type, status and numbers; no payload, result, key, group, reference or error text."""
    texts = ["result", "deduplication_key", "idempotency_key", "group", "hand_off_reference"]
    failure = attrs.evolve(FAILURE, error=SECRET, stack_trace=SECRET)
    secret = attrs.evolve(
        FULL, payload={SECRET: SECRET}, last_failure=failure, **dict.fromkeys(texts, SECRET)
    )

    assert repr(secret) == (
        "StoredTask(id='t-1', type='mail.send', status=retryScheduled, attempts=2, priority=-5, sequence=7)"
    )
    assert SECRET not in repr(secret.last_failure)


def test_terminal_statuses_say_so():
    """S2.3: three statuses are terminal, the other four are active."""
    assert {status.name for status in TaskStatus if status.is_terminal} == {
        "COMPLETED",
        "FAILED",
        "CANCELLED",
    }


@pytest.mark.parametrize("status", TaskStatus)
def test_a_status_equals_its_value_and_is_no_string(status):
    """S1.2: the cache would give a string another digest."""
    words = [one.value for one in TaskStatus]

    assert [one for one in [*TaskStatus, *words, status.name, None] if one == status] == [
        status,
        status.value,
    ]
    assert sum(status != word for word in words) == len(words) - 1
    assert {status: 1}[status.value] == {status.value: 1}[status]
    assert not isinstance(status, str)
    assert pickle.loads(pickle.dumps(status)) is copy.deepcopy(status) is status
