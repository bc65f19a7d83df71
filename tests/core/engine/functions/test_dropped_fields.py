"""A type that does not declare a stored field drops it, and the log says so."""

from dataclasses import dataclass, field
from typing import Any, Generic, NotRequired, TypedDict, TypeVar

import pytest
from cattrs.strategies import configure_tagged_union

from durable_queue import PayloadError, task
from durable_queue.serialization import make_converter
from tests.core.engine.common import memory_only

pytestmark = memory_only

T = TypeVar("T")
SECRET = "ann@example.com"


class Row(TypedDict):
    name: str
    count: NotRequired[int]


class Page(TypedDict):
    title: str


@dataclass
class Item:
    name: str
    count: int = 1


@dataclass
class Named(Generic[T]):
    name: T


@dataclass
class Coupon:
    code: str


@dataclass
class Empty:
    pass


@dataclass
class Counted:
    name: str
    count: int = field(init=False, default=2)


async def logged_for(result_of, caplog, stored, declared, **options):
    @task
    async def load() -> Any:
        return stored

    @task
    async def save(first: declared, second: declared) -> None: ...

    await result_of(save.bind(load.bind().output, load.bind().output), load, **options)
    return caplog.messages


@pytest.mark.parametrize(
    ("declared", "name"),
    [
        (Row, "Row"),
        (Empty, "Empty"),
        (Item, "Item"),
        (Named[str], f"{__name__}.Named[str]"),
        (Page | Row, "Row"),
        (list[int] | Item, "Item"),
    ],
)
async def test_the_log_names_the_type_once_and_not_the_key(result_of, caplog, declared, name):
    assert await logged_for(result_of, caplog, {"name": "a", "count": 2, SECRET: 3}, declared) == [
        f"a stored value loses a field that {name} does not declare; if the field matters, declare it"
    ]


@pytest.mark.parametrize("declared", [Row, Item])
async def test_a_field_that_may_have_been_renamed_is_named(result_of, caplog, declared):
    [warning] = await logged_for(result_of, caplog, {"name": "a", "qty": 4}, declared)

    assert warning.endswith("If it was renamed to 'count', raise version= and give migrate=")


@pytest.mark.parametrize("declared", [Row, Item, Counted, Named[str] | Row | None, dict[str, Any]])
async def test_a_type_that_declares_every_field_gets_no_warning(result_of, caplog, declared):
    """In a union, only the member that is chosen counts."""
    assert await logged_for(result_of, caplog, {"name": "a", "count": 2}, declared) == []


async def test_a_field_that_is_only_missing_gets_no_warning(result_of, caplog):
    assert await logged_for(result_of, caplog, {"name": "a"}, Item) == []


async def test_a_dict_that_is_refused_gets_no_warning_as_well(make_queue, caplog):

    @task
    async def save(row: Row) -> None: ...

    with pytest.raises(PayloadError):
        await make_queue(tasks=[save]).enqueue(save.bind({"name": "a", "more": 1}))
    assert caplog.messages == []


async def test_an_old_worker_says_that_it_drops_a_new_field(make_queue, caplog):

    @dataclass
    class Newer(Item):
        dry_run: bool = False

    newer, older = make_queue(), make_queue()
    newer.register(Newer, type="item")
    older.register(Item, lambda item, context: item.name, type="item")
    task_id = await newer.enqueue(Newer("a", dry_run=True))
    async with older:
        assert await older.result(task_id) == "a"

    assert "loses a field that Item does not declare" in caplog.text


@pytest.fixture
def converter():
    """A converter whose hooks add a tag to `Item` and `Coupon`, and a key to `Page`."""
    converter = make_converter()
    configure_tagged_union(Item | Coupon, converter)
    converter.register_unstructure_hook_func(lambda kind: kind is Page, lambda page: page | {"format": 2})
    return converter


async def test_a_renamed_field_is_named_also_beside_a_tag(result_of, caplog, converter):
    stored = {"_type": "Item", "name": "a", "qty": 4}
    [warning] = await logged_for(result_of, caplog, stored, Item | Coupon, converter=converter)

    assert "renamed to 'count'" in warning


@pytest.mark.parametrize(("declared", "value"), [(Item | Coupon, Item("a")), (Page, {"title": "a"})])
async def test_a_key_that_a_hook_adds_gets_no_warning(result_of, caplog, converter, declared, value):

    @task
    async def echo(received: declared) -> declared:
        return received

    assert await result_of(echo.bind(value), converter=converter) == value
    assert caplog.messages == []
