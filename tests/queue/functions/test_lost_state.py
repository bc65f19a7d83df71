"""State that ``==`` ignores is not stored, and the log says so."""

import threading
from collections import defaultdict, deque
from collections.abc import MutableSequence
from dataclasses import dataclass, field
from functools import cached_property

import attrs
import pytest

from durable_queue import task
from tests.queue.common import memory_only

pytestmark = memory_only


@dataclass
class Page:
    title: str

    def __post_init__(self):
        self.slug = self.title.lower()
        self.visits = 0
        self.lock = threading.Lock()

    @cached_property
    def token(self):
        return object()


@attrs.define
class Cart:
    total: int = attrs.field(init=False, default=0, eq=False)


@dataclass
class Job:
    task_type = "job"
    tries: int = field(init=False, default=0, compare=False)


def changed(value, **attributes):
    for name, attribute in attributes.items():
        setattr(value, name, attribute)
    return value


async def logged_for(make_queue, caplog, declared, value):
    @task
    async def echo(received: declared) -> declared:
        return value

    async with make_queue(tasks=[echo]) as queue:
        for _ in range(2):
            await queue.result(await queue.enqueue(echo.bind(value)))
    return caplog.messages


@pytest.mark.parametrize(
    ("declared", "value", "said"),
    [
        (deque[int], deque([1], maxlen=3), "deque[int] is stored without its maxlen"),
        (list[MutableSequence[int]], [deque([1], maxlen=3)], "without its maxlen"),
        (
            defaultdict[str, int],
            defaultdict(lambda: 5),
            "without its factory, and comes back with the factory int",
        ),
        (Page, changed(Page("A"), visits=2), "Page is stored without its attribute 'visits'"),
        (Page | None, changed(Page("A"), note="secret"), "Page is stored without its attribute 'note'"),
        (Cart, changed(Cart(), total=2), "Cart is stored without its attribute 'total'"),
    ],
)
async def test_the_log_names_the_lost_state_once(make_queue, caplog, declared, value, said):
    """S22.13."""
    [warning] = await logged_for(make_queue, caplog, declared, value)

    assert said in warning
    assert "secret" not in warning


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (deque[int], deque([1])),
        (defaultdict[str, list[int]], defaultdict(list)),
        (Page, changed(Page("A"), token="cached")),
        (Cart, Cart()),
    ],
)
async def test_state_that_comes_back_needs_no_warning(make_queue, caplog, declared, value):
    """S22.13."""
    assert await logged_for(make_queue, caplog, declared, value) == []


async def test_a_task_class_is_warned_too(make_queue, caplog):
    """S22.13."""
    queue = make_queue()
    queue.register(Job)
    await queue.enqueue(changed(Job(), tries=1))

    assert "Job is stored without its attribute 'tries'" in caplog.text
