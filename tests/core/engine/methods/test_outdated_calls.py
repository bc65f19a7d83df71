"""A retry of many tasks leaves the calls alone that newer ones have replaced."""

from functools import partial
from unittest.mock import patch

import pytest

from durable_queue import DeadReason, Save, TaskContext, TaskFailure, TaskStateError, TaskStatus, task
from durable_queue._core.rules import deleting, retention
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.witnesses import Witnesses
from durable_queue._operator.change import Change
from durable_queue._operator.changing import change_many
from durable_queue._operator.selection import Selection
from durable_queue.testing import FAKE_START, advance
from tests.core.engine.common import HOUR, atomic_only, counted_calls, memory_only, record_of, statuses


class Notes:
    """A program whose uploads fail until it is online."""

    def __init__(self, make_queue):
        self.is_online, self.uploaded = False, []

        @task
        async def log_in() -> None:
            self._connect()

        @task
        async def upload(text: str, session: None = None) -> None:
            self._connect()
            self.uploaded.append(text)

        @task
        async def publish(text: str) -> None:
            return upload.bind(text).output

        @task
        async def share(text: str) -> None:
            return upload.bind(text, log_in.bind().options(key="user").output).output

        @task
        async def mail(comment: None, other: None) -> None:
            self.uploaded.append("mail")

        self.functions = {"upload": upload, "publish": publish, "share": share, "mail": mail}
        self.queue = make_queue(tasks=[log_in, *self.functions.values()])

    def _connect(self):
        if not self.is_online:
            raise ConnectionError

    async def save(self, text, function="upload", **options):
        options = {"deduplication_key": "note", "replace": True, "group": "notes"} | options
        task_id = await self.queue.enqueue(self.functions[function].bind(text), **options)
        await self.queue.drain()
        return task_id

    async def go_online(self, retry):
        self.is_online = True
        answer = await retry(self.queue)
        await self.queue.drain()
        return answer


@pytest.fixture
async def notes(make_queue):
    notes = Notes(make_queue)
    await notes.queue.start()
    return notes


def retry_group(queue):
    return queue.retry_group("notes")


def replay(queue):
    return queue.replay(reason=DeadReason.ATTEMPTS, dependents=True)


async def retry_failed(queue):
    [newest] = await queue.get_tasks(newest_first=True, limit=1)
    return await change_many(queue, Change("retry"), Selection(TaskStatus.FAILED), newest)


each_way = pytest.mark.parametrize("retry", [retry_group, replay, retry_failed])


@atomic_only
@each_way
@pytest.mark.parametrize("function", ["upload", "publish", "share"])
async def test_only_the_latest_text_is_uploaded(notes, retry, function, caplog):
    """S6.16: also if a child does the upload, and if all calls have failed through one shared task."""
    ids = [await notes.save(text, function) for text in ("b", "buy", "buy milk")]
    caplog.clear()

    await notes.go_online(retry)

    assert (notes.uploaded, caplog.messages) == (["buy milk"], [])
    assert await statuses(notes.queue, ids) == ["failed", "failed", "completed"]


@memory_only
@each_way
@pytest.mark.parametrize(
    ("first", "later", "status"),
    [
        ({}, {"text": "new"}, "failed"),
        ({}, {"text": "new", "group": "other"}, "failed"),
        ({}, {"text": "old", "function": "publish"}, "failed"),
        ({}, {"text": "old"}, "completed"),
        ({}, {"text": "new", "deduplication_key": "other"}, "completed"),
        ({}, {"text": "new", "replace": False}, "completed"),
        ({"replace": False}, {"text": "new"}, "completed"),
    ],
)
async def test_only_a_different_replacing_call_of_the_key_outdates(notes, retry, first, later, status):
    """S6.16."""
    old = await notes.save("old", **first)
    notes.is_online = True
    await notes.save(**later)

    await notes.go_online(retry)

    assert await statuses(notes.queue, [old]) == [status]


@memory_only
@pytest.mark.parametrize(("retry", "text"), [(retry_group, "new"), (replay, "old"), (retry_failed, "old")])
async def test_a_cancelled_call_counts_only_if_the_retry_reopens_it(notes, clock, retry, text):
    """S6.16."""
    await notes.save("old")
    await notes.queue.cancel(await notes.save("new", delay=1))
    clock.advance(1)

    await notes.go_online(retry)

    assert notes.uploaded == [text]


@memory_only
async def test_an_outdated_task_stays_failed_and_its_dependent_stays_cancelled(notes):
    """S6.16."""
    old = await notes.save("old")
    dependent = await notes.queue.enqueue(notes.functions["upload"].bind("next"), depends_on=[old])
    new = await notes.save("new")

    result = await notes.go_online(replay)

    assert (result.replayed, result.refused) == (1, 1)
    assert result.refusals == {old: f"task {old!r} is outdated: task {new!r} has a newer call"}
    assert (await notes.queue.get_task(old)).status == "failed"
    told = await notes.queue.explain(dependent)
    assert (told.status, told.retries, told.outdated_by) == (TaskStatus.CANCELLED, (), new)


@memory_only
@each_way
async def test_a_keyed_child_and_a_spawned_task_of_an_outdated_task_are_retried(notes, retry):
    """S6.16."""
    upload = notes.functions["upload"]

    @task
    async def spread(text: str) -> list[None]:
        TaskContext.current().spawn(upload.bind("spawned"), group="notes")
        return [upload.bind(text).output, upload.bind("keyed").options(key="k", group="notes").output]

    notes.queue.register(spread)
    notes.functions["spread"] = spread
    await notes.save("old", "spread")
    await notes.save("new")

    await notes.go_online(retry)

    assert sorted(notes.uploaded) == ["keyed", "new", "spawned"]


@atomic_only
async def test_explain_names_the_newest_call_and_advises_no_retry(notes):
    old, _, new = [await notes.save(text, "publish") for text in "aba"]

    for task_id in old, *(await notes.queue.get_task(old)).children.ids:
        told = await notes.queue.explain(task_id)
        assert (told.outdated_by, told.retries) == (new, ())
        assert f"outdated, because task {new!r} has a newer call" in told.sentence
    assert (await notes.queue.explain(new)).retries == (new,)


@atomic_only
@pytest.mark.parametrize("function", ["upload", "publish"])
async def test_a_retry_by_id_is_refused(notes, function):
    """S6.16."""
    a, b, c = [await notes.save(text, function) for text in "abc"]

    await notes.go_online(lambda queue: queue.retry(c))

    for old in a, b:
        with pytest.raises(TaskStateError, match=f"outdated.*{c}"):
            await notes.queue.retry(old)
    assert notes.uploaded == ["c"]


def failed_call(number, key):
    failure = TaskFailure(error="", error_type="OSError", failed_at=FAKE_START, attempt=1)
    fields = {"group": "notes", "is_replacing": True, "attempts": 1, "last_failure": failure}
    return record_of(f"t{number}", TaskStatus.FAILED, number, deduplication_key=str(key), **fields)


@memory_only
async def test_retries_by_id_share_a_search_and_still_refuse(make_queue, storage, clock):
    """Of the retried tasks, only the last is outdated."""
    await storage.apply([Save(failed_call(n, min(n, 399))) for n in range(401)])
    clock.advance(1)
    queue, read, page = make_queue(), [], Transaction.page
    await queue.retry("t0")

    async def counted(*arguments):
        found = await page(*arguments)
        read.extend(found.tasks)
        return found

    with patch.object(Transaction, "page", counted):
        await queue.retry("t1")
    assert 0 < len(read) < 100
    with pytest.raises(TaskStateError, match="task 't399' cannot be retried: it is outdated"):
        await queue.retry("t399")


@memory_only
@pytest.mark.slow
@pytest.mark.parametrize("retry", [retry_group, replay])
@pytest.mark.parametrize("calls_per_key", [2, 10_000])
@pytest.mark.long_after_first
async def test_the_work_of_a_retry_grows_linearly(make_queue, storage, retry, calls_per_key):
    queue, costs = make_queue(), []
    for count in 1000, 4000:
        await storage.apply([Save(failed_call(n, n // calls_per_key)) for n in range(count)])
        with counted_calls() as calls:
            await retry(queue)
            costs.append(calls())
        assert await queue.cancel_group("notes") == max(count // calls_per_key, 1)
        await queue.purge(statuses=[TaskStatus.FAILED, TaskStatus.CANCELLED])

    assert costs[1] < 5.5 * costs[0]


async def retry_cancelled(queue):
    [newest] = await queue.get_tasks(newest_first=True, limit=1)
    return await change_many(queue, Change("retry"), Selection(TaskStatus.CANCELLED, type="mail"), newest)


async def cancel_a_user_of(notes, old):
    """Cancel a member of the group with two inputs of its own, of which one depends on the task `old`."""
    upload = notes.functions["upload"]
    comment = upload.bind("comment").options(depends_on=[old])
    other = upload.bind("other").options(group="others")
    await notes.queue.pause()
    user = await notes.queue.enqueue(
        notes.functions["mail"].bind(comment.output, other.output), group="notes"
    )
    await notes.queue.cancel(user)
    await notes.queue.resume()
    return user


@atomic_only
@pytest.mark.parametrize("retry", [retry_group, retry_cancelled])
@pytest.mark.parametrize("function", ["upload", "publish"])
async def test_an_input_that_is_resumed_brings_no_outdated_call_back(notes, retry, function):
    """S6.16, S23.14: the input was cancelled with its user, and depends on that call."""
    old = await notes.save("old", function, delay=60)
    user = await cancel_a_user_of(notes, old)
    await notes.queue.reschedule(old, delay=0)
    await notes.queue.drain()
    notes.is_online = True
    await notes.save("new")

    await notes.go_online(retry)

    assert notes.uploaded == ["new"]
    assert await statuses(notes.queue, [old, user]) == ["failed", "cancelled"]


@atomic_only
async def test_a_cancelled_call_of_the_group_outdates_the_cause_of_such_an_input(notes):
    """S6.16."""
    old = await notes.save("old", delay=60)
    await cancel_a_user_of(notes, old)
    await notes.queue.reschedule(old, delay=0)
    await notes.queue.drain()
    await notes.queue.cancel(await notes.save("new", delay=60))

    await notes.go_online(retry_group)

    assert await statuses(notes.queue, [old]) == ["failed"]


@atomic_only
async def test_a_fresh_retry_by_filters_brings_no_outdated_call_back(make_queue):
    """S6.16, S23.6: the parent needs a child with a key, which depends on that call."""
    notes = Notes(make_queue)

    @task
    async def comment(old: str) -> None:
        return notes.functions["upload"].bind("comment").options(key="comment", depends_on=[old]).output

    notes.queue.register(comment)
    await notes.queue.start()
    old = await notes.save("old")
    parent = await notes.queue.wait(await notes.queue.enqueue(comment.bind(old)))
    notes.is_online = True
    await notes.save("new")

    await notes.go_online(
        lambda queue: change_many(queue, Change("retry", fresh=True), Selection(type="comment"), parent)
    )

    assert notes.uploaded == ["new"]


async def purge(queue, clock):
    await queue.purge()


async def let_the_retention_pass(queue, clock):
    await advance(queue, clock, 3 * HOUR)


@atomic_only
@pytest.mark.parametrize("delete_old_tasks", [purge, let_the_retention_pass])
@pytest.mark.parametrize("status", ["failed", "cancelled"])
async def test_an_outdated_task_stays_outdated_when_old_tasks_are_deleted(
    make_queue, clock, monkeypatch, delete_old_tasks, status
):
    """S6.4, S6.5: one newer call stays for each key, however many batches and purges there are."""
    monkeypatch.setattr(deleting, "PURGE_BATCH", 2)
    monkeypatch.setattr(retention, "PURGE_BATCH", 2)
    notes = Notes(partial(make_queue, retention=None if delete_old_tasks is purge else HOUR))
    queue, kept = notes.queue, []
    await queue.start()
    for key in "first", "second":
        notes.is_online = False
        old = await notes.save("old", deduplication_key=key, delay=HOUR if status == "cancelled" else None)
        await queue.cancel(old)
        notes.is_online = True
        newer = [await notes.save(text, deduplication_key=key) for text in ("old", "a", "b", "c")]
        kept += [old, newer[1]]
        await delete_old_tasks(queue, clock)
        await notes.save("d", deduplication_key=key)
        await delete_old_tasks(queue, clock)

    assert [one.id for one in await queue.get_tasks()] == kept
    assert await queue.dead_letters() == []
    for old in kept[::2]:
        with pytest.raises(TaskStateError, match="outdated"):
            await queue.retry(old)

    await queue.purge(statuses={status})
    await delete_old_tasks(queue, clock)
    assert await queue.get_tasks() == []


@atomic_only
async def test_a_purge_keeps_the_call_that_outdates_a_task_which_has_failed_meanwhile(notes, storage, clock):
    witnesses = Witnesses()

    async def deleted_by_a_batch():
        clock.advance(1)
        tx = Transaction(storage, clock.now())
        await deleting.purge_batch(tx, TaskStatus.COMPLETED, witnesses, not_after=None, after=None)
        return list(tx.records)

    notes.is_online = True
    other = await notes.save("other", deduplication_key="other note")
    assert await deleted_by_a_batch() == [other]
    notes.is_online = False
    await notes.save("old")
    notes.is_online = True
    await notes.save("new")

    assert await deleted_by_a_batch() == [other]


@atomic_only
async def test_a_purge_of_all_ended_tasks_keeps_none_and_its_preview_agrees(notes):
    await notes.save("old")
    notes.is_online = True
    await notes.save("new")
    queue, ended = notes.queue, {"completed", "failed"}

    assert await queue.preview().purge() == await queue.purge() == 0
    assert await queue.preview().purge(statuses=ended) == await queue.purge(statuses=ended) == 2
