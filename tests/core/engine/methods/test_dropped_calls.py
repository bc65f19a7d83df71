"""The warnings about an enqueue whose call will not run as the caller has asked."""

import pytest

from durable_queue import DependencyFailurePolicy, TaskStatus, task
from tests.core.engine.common import HOUR, memory_only, record_of, run_all, statuses, tries
from tests.core.engine.handlers import fail
from tests.helpers.support import Work

pytestmark = memory_only


@task
def upload(text: str, tags: dict[str, int] | None = None) -> str:
    return text


@task
def mail(text: str) -> None: ...


@pytest.fixture
def queue(make_queue):
    return make_queue(tasks=[upload, mail])


async def test_other_arguments_get_one_warning_that_names_replace(queue, caplog):
    ids = {await queue.enqueue(upload.bind("SECRET"[:n]), deduplication_key="SECRET") for n in range(1, 7)}

    await run_all(queue)
    [message] = caplog.messages
    assert message.startswith("a call of 'upload' is dropped")
    assert ("replace=True" in message, "SECRET" in message) == (True, False)
    assert await queue.result(*ids) == "S"


async def test_replace_false_drops_without_a_warning(queue, caplog):
    first = await queue.enqueue(upload.bind("a"), deduplication_key="k")

    assert await queue.enqueue(upload.bind("b"), deduplication_key="k", replace=False) == first

    assert (caplog.messages, (await queue.get_task(first)).payload["text"]) == ([], "a")


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (upload.bind("a"), upload.bind(text="a")),
        (upload.bind("a"), upload.bind("a", None)),
        (upload.bind("a", tags=None), upload.bind("a")),
        (upload.bind("a").options(delay=60), upload.bind("a")),
        (upload.bind("a").options(delay=3600), upload.bind("a").options(delay=3600)),
        (upload.bind("a"), upload.bind("a").options(priority=1, delay=5, name="other")),
        (upload.bind("a", {"x": 1, "y": 2}), upload.bind("a", {"y": 2, "x": 1})),
        (upload.bind(upload.bind("a").output), upload.bind(upload.bind("a").output)),
    ],
)
async def test_the_same_call_is_dropped_without_a_warning(queue, caplog, first, second):
    ids = {await queue.enqueue(call, deduplication_key="k") for call in (first, second)}

    assert (len(ids), caplog.messages) == (1, [])


async def test_a_payload_of_another_version_is_not_compared(make_queue, queue, caplog):
    await queue.enqueue(upload.bind("a"), deduplication_key="k")
    newer = make_queue()
    newer.register(upload, version=2, migrate=lambda payload, version: {"text": payload["text"].upper()})

    await newer.enqueue(upload.bind("A"), deduplication_key="k")

    assert caplog.messages == []


async def test_a_value_other_than_the_default_is_another_call(queue, caplog):
    for call in upload.bind("a"), upload.bind("a", {}):
        await queue.enqueue(call, deduplication_key="k")

    [message] = caplog.messages
    assert "has other arguments" in message


@pytest.mark.parametrize(("options", "warnings"), [({}, 1), ({"replace": False}, 0)])
async def test_a_call_that_is_dropped_for_a_much_later_task_gets_one_warning(
    queue, caplog, options, warnings
):
    await queue.enqueue(upload.bind("a"), deduplication_key="k", delay=61)

    for _ in range(2):
        await queue.enqueue(upload.bind("a"), deduplication_key="k", **options)

    assert ["is due much later; pass replace=True" in one for one in caplog.messages] == [True] * warnings


async def test_a_call_that_is_dropped_for_a_late_retry_gets_no_warning(make_queue, caplog):
    queue = make_queue(work=fail)
    first = await queue.enqueue(Work(1), deduplication_key="k", retry_policy=tries(2, HOUR))
    await run_all(queue)

    assert await queue.enqueue(Work(1), deduplication_key="k") == first

    assert caplog.messages == []


async def test_a_task_that_an_old_failure_cancels_at_once_gets_one_warning(queue, storage, caplog):
    await storage.save(record_of("old", TaskStatus.FAILED, 1))

    ids = [await queue.enqueue(mail.bind(text), depends_on=["old"]) for text in "ab"]

    assert await statuses(queue, ids) == ["cancelled"] * 2
    [message] = caplog.messages
    assert message.startswith("a new task of 'mail' is cancelled at once, because it depends on task 'old'")


async def test_a_cleanup_and_the_dependent_of_a_cancelled_task_get_no_warning(queue, storage, caplog):
    await storage.save(record_of("old", TaskStatus.FAILED, 1))
    await queue.cancel(cancelled := await queue.enqueue(mail.bind("a")))

    await queue.enqueue(mail.bind("b"), depends_on=[cancelled])
    await queue.enqueue(mail.bind("c"), depends_on=["old"], on_dependency_failure=DependencyFailurePolicy.RUN)

    assert caplog.messages == []
