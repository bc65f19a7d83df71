"""What cannot be combined with `in_order`."""

import pytest

from durable_queue import TaskContext, task
from durable_queue._core.storage.ordering import front_key
from tests.core.engine.common import HOUR, memory_only

ORDERED = {"group": "item", "in_order": "skip_failed"}

MISTAKES = {
    "needs a group": lambda box: box.add("a", group=None),
    "no deduplication_key": lambda box: box.add("a", deduplication_key="k"),
    "or replace": lambda box: box.add("a", replace=True),
    "take outputs": lambda box: box.add(box.send.bind(box.send.bind("a").output)),
    "be an input": lambda box: box.queue.enqueue(box.send.bind(box.send.bind("a").options(**ORDERED).output)),
    "scheduled": lambda box: box.queue.schedule("s", box.send.bind("a").options(**ORDERED), every=HOUR),
    "queue's own": lambda box: box.queue.enqueue(box.send.bind("a"), deduplication_key=front_key("item")),
}


@memory_only
@pytest.mark.parametrize("words", MISTAKES)
async def test_a_mistake_is_refused_by_name(outbox, words):
    """S32.4."""
    with pytest.raises(ValueError, match=words) as caught:
        await MISTAKES[words](outbox)

    assert "in_order" in str(caught.value)
    assert await outbox.queue.get_tasks() == []


@memory_only
async def test_the_name_of_a_group_is_no_value_for_the_option(outbox):
    with pytest.raises(TypeError, match="in_order must be True or False"):
        await outbox.add("a", in_order="item")


@memory_only
@pytest.mark.parametrize("words", ["in_order cannot be an input or a child", "in_order needs a group"])
async def test_a_handler_fails_if_it_orders_a_child_or_names_no_group(outbox, words):
    """S32.4."""

    @task
    async def wrong() -> str:
        if "child" in words:
            return outbox.send.bind("a").options(**ORDERED).output
        TaskContext.current().spawn(outbox.send.bind("a"), in_order="skip_failed")
        return ""

    outbox.queue.register(wrong)
    record = await outbox.queue.wait(await outbox.add(wrong.bind()))

    assert words in record.last_failure.error
    assert await outbox.sent() == ""


@pytest.mark.parametrize("storage", ["thirteen"], indirect=True)
async def test_a_storage_without_the_capability_is_refused(outbox):
    """S32.4."""
    with pytest.raises(NotImplementedError, match="IN_ORDER, which in_order needs"):
        await outbox.add("a")


@task(cache=True)
def annotated(title: str) -> None: ...


@task(cache=True)
def unannotated(title: str): ...


@memory_only
@pytest.mark.medium
@pytest.mark.parametrize("function", [annotated, unannotated])
async def test_a_cached_effect_gets_a_warning(outbox, function, caplog):
    """S32.4."""
    outbox.queue.register(function)

    await outbox.run(*map(function.bind, "aba"))

    assert caplog.text.count("is cached and is enqueued with in_order=True") == 1
