"""State that ``==`` ignores arrives too, or the value is refused."""

import threading
import typing
import uuid
from collections import defaultdict, deque
from collections.abc import MutableSequence, Sequence
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from functools import cached_property

import attrs
import pytest

from durable_queue import PayloadError, TaskFailedError, task
from tests.core.engine.common import memory_only
from tests.core.engine.functions.samples import making, reading

pytestmark = memory_only

LOST = "is an attribute that does not come back; make it a field"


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
class Order:
    is_paid: bool = field(default=False, init=False, compare=False)


@dataclass
class Job:
    task_type = "job"
    name: str


@dataclass
class Stamped:
    note: str = field(default="", compare=False)

    def __post_init__(self):
        self.note += "!"


class Counts:
    visits = 0


@dataclass
class Site:
    def __post_init__(self):
        self.counts = Counts()


@dataclass
class Node:
    children: "list[Node]"
    parent: "Node | None" = field(init=False, default=None, compare=False, repr=False)

    def __post_init__(self):
        self.mean, self.locks = float("nan"), [threading.Lock()]
        for child in self.children:
            child.parent = self


@dataclass
class Root(Node):
    title: str = ""
    connection: object = field(init=False, compare=False, repr=False)


@dataclass
class Window:
    last: deque[int]

    def __post_init__(self):
        self.last = deque(self.last, maxlen=3)


@dataclass(slots=True)
class Lookup:
    data: dict[str, int]

    def __getattr__(self, name):
        return self.data[name]


class Settings(dict):
    pass


class Marked:
    __slots__ = ("mark",)


@dataclass(slots=True)
class Seat(Marked):
    number: int


@attrs.define
class Ticket:
    @cached_property
    def token(self):
        return uuid.uuid4()


class Price(Decimal):
    pass


class Holiday(date):
    pass


@dataclass
class Pages(list):
    title: str


@dataclass
class Login:
    token: str | None = None

    def __getstate__(self):
        return {"token": None}


def changed(value, **attributes):
    for name, attribute in attributes.items():
        setattr(value, name, attribute)
    return value


async def passed_through(result_of, declared, value):
    """Return a value after it has been an argument and a result."""

    @task
    async def echo(received: declared) -> declared:
        return received

    return await result_of(echo.bind(value))


@pytest.mark.parametrize(
    ("declared", "value", "said"),
    [
        (
            defaultdict[str, int],
            defaultdict(lambda: 5),
            ": is a defaultdict whose factory cannot be stored; use",
        ),
        (Page, changed(Page("A"), **{"secret@example.com": 1}), f".*: {LOST}"),
        (Page, changed(Page("A"), visits=2), f".visits: {LOST}"),
        (Page | None, changed(Page("A"), note="secret"), f".note: {LOST}"),
        (typing.Any, changed(Page("A"), note="secret"), f".note: {LOST}"),
        (Order, changed(Order(), is_paid=True), f".is_paid: {LOST}"),
        (Stamped, Stamped(), f".note: {LOST}"),
        (Site, changed(Site(), counts=changed(Counts(), visits=2)), f".counts: {LOST}"),
        (dict[str, int], changed(Settings(a=1), note="secret"), f".note: {LOST}"),
        (Cart, changed(Cart(), total=2), f".total: {LOST}"),
        (Seat, changed(Seat(1), mark="secret"), f".mark: {LOST}"),
    ],
)
async def test_a_value_that_would_lose_state_is_refused(result_of, declared, value, said):
    """S22.13: a result fails its task."""
    with pytest.raises(PayloadError, match=rf"^\$\.value{said}") as refused:
        await result_of(reading(declared).bind(value))
    with pytest.raises(TaskFailedError, match=rf"\${said}") as failed:
        await result_of(making(declared, value).bind())

    assert "secret" not in f"{refused.value} {failed.value}"


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (deque[int], deque([1])),
        (deque[int], deque([100, 1], maxlen=2)),
        (list[MutableSequence[int]], [deque([1], maxlen=3)]),
        (defaultdict[str, list[int]], defaultdict(list)),
        (defaultdict[str, float], defaultdict(int)),
        (defaultdict[str, int], defaultdict(None)),
        (Page, changed(Page("A"), token="cached")),
        (Cart, Cart()),
        (Seat, Seat(1)),
        (Ticket, Ticket()),
        (Node, Node([Node([])])),
        (Window, Window(deque())),
    ],
)
async def test_state_that_can_be_stored_or_is_rebuilt_arrives(result_of, declared, value):
    """S22.13."""
    assert repr(await passed_through(result_of, declared, value)) == repr(value)


async def test_a_task_class_is_refused_too(make_queue):
    """S22.13."""
    queue = make_queue()
    queue.register(Job)

    with pytest.raises(PayloadError, match=f"tries: {LOST}"):
        await queue.enqueue(changed(Job("a"), tries=1))


async def test_the_checks_survive_cycles_and_dynamic_attributes(result_of):
    """S22.13, S22.16."""

    @task
    async def make() -> Root:
        return Root([Node([])])

    @task
    async def count(node: Node, lookup: Lookup) -> int:
        return len(node.children) + lookup.extra

    assert await result_of(count.bind(make.bind().output, Lookup({"extra": 1})), make) == 2


async def test_an_object_that_all_rows_refer_to_is_compared_once(make_queue):
    """S22.13."""
    comparisons = []

    class Catalog:
        __hash__ = None

        def __eq__(self, other):
            comparisons.append(other)
            return self is other

    catalog = Catalog()

    @dataclass
    class Row:
        number: int

        def __post_init__(self):
            self.catalog = catalog

    @task
    async def count(rows: list[Row]) -> int:
        return len(rows)

    rows = [Row(number) for number in range(50)]
    await make_queue(tasks=[count]).enqueue(count.bind(rows))

    # With the copy that `bind` makes, and with what is read back.
    assert len(comparisons) == 2


async def test_an_annotation_need_not_be_hashable(result_of):
    """S22.16."""

    @task
    async def make() -> Root:
        return Root([], "top")

    @task
    async def title(node: typing.Annotated[Node, {}], numbers: typing.Annotated[Sequence[int], {}]) -> str:
        return f"{node.title} {len(numbers)}"

    assert await result_of(title.bind(make.bind().output, [1, 2]), make) == "top 2"


async def test_a_defaultdict_gets_the_class_of_its_values_as_its_factory(result_of):
    """S1.11: an alias of `typing` cannot be called."""

    @task
    async def missing(groups: defaultdict[str, typing.List[int]]) -> list[int]:  # noqa: UP006
        return groups["new"]

    assert await result_of(missing.bind(defaultdict(list))) == []


@pytest.mark.parametrize(
    ("declared", "value"), [(Decimal, Price("1.5")), (date, Holiday(2030, 1, 1))], ids=["Decimal", "date"]
)
async def test_an_attribute_of_a_subclass_of_a_scalar_is_refused(result_of, declared, value):
    """`deepcopy` drops it for a date."""
    with pytest.raises(PayloadError, match=rf"^\$\.value\.note: {LOST}"):
        await result_of(reading(declared).bind(changed(value, note="n")))


async def test_elements_beside_fields_are_refused(result_of):
    (pages := Pages("title")).append(1)

    with pytest.raises(PayloadError, match="has elements beside its fields"):
        await result_of(reading(Pages).bind(pages))


async def test_what_a_copy_would_lose_arrives_or_is_refused(result_of):
    """S1.6: `bind` copies its arguments."""
    assert await passed_through(result_of, list[Login], [Login("t")]) == [Login("t")]
    with pytest.raises(PayloadError, match="IsoCalendarDate cannot be stored"):
        await passed_through(result_of, typing.Any, date(2030, 1, 1).isocalendar())


@pytest.mark.parametrize("kind", [Login, Page], ids=["__getstate__", "lock"])
async def test_a_later_change_does_not_reach_a_value_that_has_no_deep_copy(result_of, kind):
    """S1.6."""
    values = [kind("a")]
    call = reading(list[kind]).bind(values)
    values.append(changed(values[0], token="b", title="b"))

    assert await result_of(call) == repr([kind("a")])
