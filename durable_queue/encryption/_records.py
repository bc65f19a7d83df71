"""Between the plain record of a task and the stored one.

A stored record is encrypted wholly or not at all, and its payload tells which. Only the failures that the queue has
worded itself stay plain, because a program without a key adds those too.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from operator import attrgetter
from typing import NamedTuple

import attrs

from durable_queue._core.errors import DecryptionError, PayloadError
from durable_queue._core.model import templates
from durable_queue._core.model.tasks import StoredTask, TaskFailure, kind_of
from durable_queue._core.rules.failures import has_contents
from durable_queue._core.rules.runs import GROUP
from durable_queue._core.rules.transitions import changed
from durable_queue._core.storage.copies import freeze, thaw
from durable_queue._core.util.envelope import BEGINNING, key_id_of
from durable_queue._core.util.json_text import JsonText
from durable_queue._core.util.times import EPOCH
from durable_queue.encryption._cipher import Cipher, Place, error_of_task

_SCHEDULE = "$schedule"
_PAYLOAD_FACTS = "payload facts"

_OWN_TEXTS = {"result_text": "result", "result_facts": "result facts", "metadata_text": "metadata"}
"""The optional texts that are bound to the id of their task, each with the name of its place."""

_OPTIONAL_TEXTS = ("payload_facts", *_OWN_TEXTS)

_optional_texts = attrgetter(*_OPTIONAL_TEXTS)
_payload_fields = attrgetter("payload_text", "payload_facts", "type", "schedule")

_NOTHING = StoredTask(id="-", type="-", payload=JsonText(""), created_at=EPOCH)


class Pair(NamedTuple):
    """One record in both forms."""

    plain: StoredTask
    stored: StoredTask


def encrypt(cipher: Cipher, task: StoredTask, before: Pair | None = None) -> StoredTask:
    """Return the stored form of a plain record.

    Args:
        cipher: encrypts.
        task: the record.
        before: an earlier state of it. What has not changed keeps its stored text, so it need not be written again.
    """
    plain, stored = before or (_NOTHING, _NOTHING)
    copy = thaw(task)
    if _payload_fields(task) == _payload_fields(plain):
        copy.payload_text, copy.payload_facts = stored.payload_text, stored.payload_facts
    else:
        copy.payload_text = _encrypt_payload(cipher, task)
        if task.payload_facts is not None:
            place = _payload_place(task, None if task.schedule is None else task.schedule.name)
            copy.payload_facts = cipher.encrypt(task.payload_facts, place._replace(field=_PAYLOAD_FACTS))
    for field, name in _OWN_TEXTS.items():
        if (text := getattr(task, field)) is not None:
            is_same = text == getattr(plain, field)
            setattr(
                copy, field, getattr(stored, field) if is_same else cipher.encrypt(text, Place(name, task.id))
            )
    if task.last_failure is not None or task.failures:
        # Two refusals at one instant are equal failures, and differ only in their number.
        pairs = zip(_failures_of(plain), _failures_of(stored), strict=True)
        known = {(one, one.refusals): encrypted for one, encrypted in pairs}

        def stored_form(failure: TaskFailure) -> TaskFailure:
            return known.get((failure, failure.refusals)) or _encrypt_failure(cipher, task, failure)

        copy.failures = tuple(map(stored_form, task.failures))
        if task.last_failure is not None:
            copy.last_failure = stored_form(task.last_failure)
    return freeze(copy)


def decrypt(cipher: Cipher, task: StoredTask) -> StoredTask:
    """Return the plain form of an encrypted record.

    Raises:
        DecryptionError: one of its texts does not decrypt.
    """
    copy = thaw(task)
    try:
        place = _payload_place(task, _named_schedule(task))
        copy.payload_text = cipher.decrypt(task.payload_text, place)
        if task.payload_facts is not None:
            copy.payload_facts = cipher.decrypt(task.payload_facts, place._replace(field=_PAYLOAD_FACTS))
        for field, name in _OWN_TEXTS.items():
            if (text := getattr(task, field)) is not None:
                setattr(copy, field, cipher.decrypt(text, Place(name, task.id)))
        if task.last_failure is not None:
            copy.last_failure = _decrypt_failure(cipher, task, task.last_failure)
        if task.failures:
            copy.failures = tuple(_decrypt_failure(cipher, task, one) for one in task.failures)
    except DecryptionError as error:
        raise error_of_task(task.id, error) from None
    return freeze(copy)


def with_mark(cipher: Cipher, task: StoredTask) -> StoredTask:
    """Return a stored record with the mark of its payload mended, if that is damaged; the rest is authenticated."""
    if not cipher.is_named_in(task.payload_text):
        return task
    return changed(task, payload_text=JsonText(BEGINNING + task.payload_text[len(BEGINNING) :]))


def has_only_key(task: StoredTask, key_id: str) -> bool:
    """Whether all that is to be encrypted of a stored record has this key."""
    texts = [text for text in (task.payload_text, *_optional_texts(task)) if text is not None]
    if task.last_failure is not None or task.failures:
        texts += [JsonText(one.error) for one in _failures_of(task) if one.is_encrypted or has_contents(one)]
    return set(map(key_id_of, texts)) == {key_id}


def without_contents(task: StoredTask) -> StoredTask:
    """Return a record for a storage that needs only to know which one it is."""
    return changed(
        task,
        payload_text=JsonText("{}"),
        last_failure=None,
        failures=(),
        **dict.fromkeys(_OPTIONAL_TEXTS),
    )


def _encrypt_payload(cipher: Cipher, task: StoredTask) -> JsonText:
    # A program without a key copies this payload to the next run when it cancels one.
    if task.schedule is not None:
        name = task.schedule.name
        return cipher.encrypt(task.payload_text, _payload_place(task, name), {_SCHEDULE: name})
    readable = templates.readable_part(task.payload_text) if task.depends_on else None
    return cipher.encrypt(task.payload_text, _payload_place(task, None), readable)


def _payload_place(task: StoredTask, schedule: str | None) -> Place:
    owner = f"task\0{task.id}" if schedule is None else f"schedule\0{schedule}"
    return Place("payload", f"{task.type}\0{owner}")


def _named_schedule(task: StoredTask) -> str | None:
    """Return the schedule that a stored payload belongs to, if the record is a run of it."""
    if task.schedule is not None:
        return task.schedule.name
    if task.group == GROUP:
        # A run that has ended without a key has lost its rule, and kept its payload.
        with suppress(PayloadError):
            name = task.payload.get(_SCHEDULE)
            if isinstance(name, str) and (task.idempotency_key or f"{name}@").startswith(f"{name}@"):
                return name
    return None


def _failures_of(task: StoredTask) -> Iterator[TaskFailure]:
    yield from task.failures
    if task.last_failure is not None:
        yield task.last_failure


def _encrypt_failure(cipher: Cipher, task: StoredTask, failure: TaskFailure) -> TaskFailure:
    if not has_contents(failure):
        return failure
    # All failures of a task are one field, because the queue moves them between its history and `last_failure`.
    text = cipher.encrypt(json.dumps([failure.error, failure.stack_trace]), Place("failure", task.id))
    # Without the traceback the kind of an earlier record could no longer be told.
    return attrs.evolve(failure, error=str(text), stack_trace=None, kind=kind_of(failure))


def _decrypt_failure(cipher: Cipher, task: StoredTask, failure: TaskFailure) -> TaskFailure:
    if not (failure.is_encrypted or cipher.is_named_in(failure.error)):
        return failure
    error, trace = json.loads(cipher.decrypt(failure.error, Place("failure", task.id)))
    return attrs.evolve(failure, error=error, stack_trace=trace)
