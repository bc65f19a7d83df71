"""The canonical JSON of stored records: every key, every default, every malformed value."""

import json
from datetime import timedelta

import attrs
import pytest

from durable_queue import CorruptRecordError, RetryPolicy, StoredTask, TaskFailure
from durable_queue._core.model.retry import policy_from_json, policy_to_json
from durable_queue.serialization import JsonText
from tests.helpers.record_samples import (
    AT,
    AT_TEXT,
    FAILURE,
    FAILURE_JSON,
    FIELDS,
    FULL,
    FULL_JSON,
    KEYS,
    MINIMAL_JSON,
    REQUIRED_JSON,
    SECRET,
    corrupt,
)


def test_a_full_record_has_exactly_this_json():
    """S1.2, S1.3: every field has its key, and the object survives `json` and `from_json`."""
    assert FULL.to_json() == FULL_JSON
    assert len(KEYS) == len(FIELDS)
    assert json.loads(json.dumps(FULL.to_json())) == FULL_JSON
    assert StoredTask.from_json(FULL_JSON) == FULL


@pytest.mark.parametrize(
    ("field", "key"), [("key", "key"), ("limit_key", "limitKey"), ("parent_id", "parentId")]
)
def test_what_a_storage_may_drop_is_encoded_but_not_compared(field, key):
    """S1.2, S1.8: it has a key only when it is set, and no repr shows it."""
    record = attrs.evolve(FULL, **{field: SECRET})

    assert record.to_json() == {**FULL_JSON, key: SECRET}
    assert getattr(StoredTask.from_json(record.to_json()), field) == SECRET
    assert record == FULL
    assert SECRET not in repr(record)


def test_missing_keys_take_their_defaults():
    """S1.3, S1.11: a record of an earlier version has the defaults for what it does not have."""
    old = StoredTask.from_json(REQUIRED_JSON)

    assert old.to_json() == MINIMAL_JSON
    assert old == StoredTask(id="t-1", type="mail.send", created_at=AT)


@pytest.mark.parametrize("key", [key for key in KEYS if key not in REQUIRED_JSON])
def test_each_newer_key_may_be_missing(key):
    """S1.3: each newer key alone may be missing, and takes its default."""
    without = {name: value for name, value in FULL_JSON.items() if name != key}
    # What only some records have is absent from the others.
    default = {key: MINIMAL_JSON[key]} if key in MINIMAL_JSON else {}

    assert StoredTask.from_json(without).to_json() == {**without, **default}


@pytest.mark.parametrize("key", REQUIRED_JSON)
def test_the_first_keys_are_required(key):
    """S1.3: the keys that every version has are required, and the error names the one that is missing."""
    error = corrupt({name: value for name, value in FULL_JSON.items() if name != key})

    assert error.field == key
    assert error.reason == "is missing"


def test_unknown_keys_are_ignored():
    """S1.3: a record of a later version is read as far as it is understood."""
    assert StoredTask.from_json({**FULL_JSON, "later": [1]}) == FULL


NULLABLE = {key for key, default in MINIMAL_JSON.items() if default is None}
ABSENT_WHEN_NONE = {"schedule", "children", "metadata"}


@pytest.mark.parametrize("key", KEYS)
def test_null_is_taken_where_nothing_is_a_value(key):
    """S1.11: null is a value of the nullable fields only."""
    data = {**FULL_JSON, key: None}

    if key in NULLABLE:
        assert StoredTask.from_json(data).to_json() == data
    elif key in ABSENT_WHEN_NONE:
        assert key not in StoredTask.from_json(data).to_json()
    else:
        assert corrupt(data).field == key


WRONG_VALUES = ["x", 7, 1.5, True, [], ["x"], [7], {}, {"x": 1}]
TAKEN = {
    **dict.fromkeys(
        ["id", "type", "deduplicationKey", "idempotencyKey", "group", "handOffReference"], (str,)
    ),
    **dict.fromkeys(["attempts", "sequence", "priority", "interruptions", "payloadVersion"], (int,)),
    **dict.fromkeys(["cancelRequested", "held", "skipped", "cancelledWithParent"], (bool,)),
    "payload": (dict,),
    "result": (str, int, float, bool, list, dict),
}


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("value", WRONG_VALUES, ids=repr)
def test_a_value_of_the_wrong_type_is_refused_by_its_key(key, value):
    """S1.3, S1.11: a stored value of the wrong type is refused and the error names its key and its record."""
    data = {**FULL_JSON, key: value}
    if type(value) in TAKEN.get(key, ()):
        assert StoredTask.from_json(data).to_json() == data
        return
    if key == "metadata" and value == {}:
        assert StoredTask.from_json(data).metadata_text is None
        return
    if key == "dependsOn" and value in ([], ["x"]):
        assert StoredTask.from_json(data).depends_on == tuple(value)
        return
    if key == "tolerated" and value in ([], ["x"]):
        assert StoredTask.from_json(data).tolerated == frozenset(value)
        return
    if key == "failures" and value == []:
        assert StoredTask.from_json(data).failures == ()
        return

    error = corrupt(data)

    assert error.field.partition(".")[0] == key
    assert key in str(error)
    assert error.task_id == (None if key == "id" else "t-1")


@pytest.mark.parametrize(
    ("field", "value", "reason"),
    [
        ("id", "", "must not be empty"),
        ("type", "", "must not be empty"),
        ("attempts", -1, "must not be negative"),
        ("attempts", True, "must be an integer, not bool"),
        ("sequence", -1, "must not be negative"),
        ("deduplicationKey", "", "must not be empty"),
        ("idempotencyKey", "", "must not be empty"),
        ("group", "", "must not be empty"),
        ("dependsOn", ["t-1"], "must not hold an empty id or the task's own"),
        ("dependsOn", [1], "must be a list of strings"),
        ("status", "done", "must be one of pending, waiting, running, retryScheduled, completed, f"),
        ("onDependencyFailure", "skip", "must be one of cancel, fail, run"),
        ("createdAt", "soon", "must be an ISO-8601 time with an offset"),
        ("expiresAt", "2030-01-01T00:00:00", "must be an ISO-8601 time with an offset"),
        ("createdAt", "9999-12-31T23:59:59-01:00", "must be an ISO-8601 time with an offset"),
        ("payload", {"n": 1j}, "a value of type complex is not JSON (at $.n)"),
        ("result", [{1}], "a value of type set is not JSON (at $[0])"),
        ("retryPolicy.type", {"type": "often"}, "must be one of none,"),
        ("retryPolicy.type", {}, "is missing"),
        ("retryPolicy.delayMicros", {"type": "fixed", "maxAttempts": 3}, "is missing"),
        (
            "retryPolicy",
            {"type": "fixed", "maxAttempts": 0, "delayMicros": 1},
            "max_attempts must be at least 1",
        ),
        (
            "retryPolicy",
            {"type": "fixed", "maxAttempts": 1, "delayMicros": -1},
            "initial_delay must not be negative",
        ),
        ("retryPolicy", {"type": "fixed", "maxAttempts": 1, "delayMicros": 10**30}, ""),
        ("lastFailure.failedAt", {}, "is missing"),
        ("failures.attempt", [FAILURE_JSON, {**FAILURE_JSON, "attempt": "2"}], "must be an integer, not str"),
        ("schedule", {"name": "a", "everyMicros": 0}, "every must be above zero and at most 365 days"),
        ("metadata", {"request": 1}, "must be an object of strings"),
        ("metadata", {"request": "\ud800"}, "a string with a lone surrogate"),
        ("schedule.name", {"cron": "0 3 * * *"}, "is missing"),
        ("children.needed", {"tolerated": [], "ownDependencies": 0}, "is missing"),
        ("children.tolerated", {**FULL_JSON["children"], "tolerated": [1]}, "must be a list of strings"),
        ("lastFailure.causeTaskId", {**FAILURE_JSON, "causeTaskId": 3}, "must be a string, not int"),
    ],
)
def test_a_malformed_value_is_refused_with_what_would_be_right(field, value, reason):
    """S1.3: the error names the record and the field, and says what is expected there."""
    data = {**FULL_JSON, field.partition(".")[0]: value}
    assert str(corrupt(data)).startswith(f"record {data['id']!r}, field {field!r}: {reason}")


@pytest.mark.parametrize("data", [None, [], "x", 5])
def test_a_record_is_an_object(data):
    """S1.3: anything but an object is refused."""
    assert str(corrupt(data)) == f"record: must be a JSON object, not {type(data).__name__}"


@pytest.mark.parametrize("key", KEYS)
def test_no_error_of_reading_tells_a_value(key):
    """S1.8, S1.11: the error tells the expected type and never the value."""
    for value in (SECRET, [SECRET], {SECRET: SECRET}, {"type": SECRET, "error": [SECRET]}):
        try:
            StoredTask.from_json({**FULL_JSON, key: value})
        except CorruptRecordError as error:
            assert SECRET not in str(error)  # noqa: PT017  # some of these values are taken


FIXED = RetryPolicy.fixed(max_attempts=5, delay=timedelta(days=400))
DOUBLING = RetryPolicy.exponential(max_attempts=4, initial_delay=timedelta(seconds=1, microseconds=3))
DOUBLING_JSON = {"type": "exponential", "maxAttempts": 4, "initialDelayMicros": 1_000_003}
JITTERED = attrs.evolve(DOUBLING, max_delay=timedelta(minutes=1), jitter=True, jitter_factor=0.5)


@pytest.mark.parametrize(
    ("policy", "data"),
    [
        (RetryPolicy.none(), {"type": "none"}),
        (FIXED, {"type": "fixed", "maxAttempts": 5, "delayMicros": 34_560_000_000_000}),
        (DOUBLING, {**DOUBLING_JSON, "maxDelayMicros": None, "jitter": False, "jitterFactor": 0.2}),
        (JITTERED, {**DOUBLING_JSON, "maxDelayMicros": 60_000_000, "jitter": True, "jitterFactor": 0.5}),
    ],
)
def test_each_retry_policy_has_its_json(policy, data):
    """S1.4: the JSON of each kind of policy, both ways."""
    assert policy_to_json(policy) == data
    assert policy_from_json(data) == policy


def test_the_newer_keys_of_a_policy_may_be_missing():
    """S1.4, S1.11: an exponential policy without its optional keys has their defaults."""
    assert policy_from_json(DOUBLING_JSON) == DOUBLING


def test_a_failure_has_its_json():
    """S1.4: the JSON of a failure, both ways, nulls included."""
    bare = TaskFailure(error="", error_type="E", failed_at=AT)

    assert FAILURE.to_json() == FAILURE_JSON
    assert TaskFailure.from_json(FAILURE_JSON) == FAILURE
    assert bare.to_json() == {
        "error": "",
        "errorType": "E",
        "stackTrace": None,
        "failedAt": AT_TEXT,
        "attempt": 0,
        "causeTaskId": None,
    }
    assert TaskFailure.from_json(bare.to_json()) == bare


@pytest.mark.parametrize(
    "record",
    [
        FULL,
        StoredTask.from_json(REQUIRED_JSON),
        attrs.evolve(FULL, payload_version=0, name="", hand_off_reference=""),
    ],
)
def test_a_record_comes_back_from_its_texts(record):
    """C2.5: payload and result are not decoded, so even a malformed one stays as it is."""
    record = attrs.evolve(record, payload=JsonText('{"a": 1.0e0'), result=JsonText("1E2"))

    assert attrs.astuple(StoredTask.from_texts(*record.to_texts())) == attrs.astuple(record)


@pytest.mark.parametrize(
    ("fields", "field"), [("{", None), ("[]", None), (json.dumps({**REQUIRED_JSON, "held": 1}), "held")]
)
def test_malformed_texts_are_a_corrupt_record(fields, field):
    with pytest.raises(CorruptRecordError) as caught:
        StoredTask.from_texts(fields, "{}", None, None)

    assert caught.value.field == field
