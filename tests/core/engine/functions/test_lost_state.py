"""State that ``==`` ignores is not stored, and the log says so."""

import itertools
import threading
import typing
import uuid
from collections import defaultdict, deque
from collections.abc import MutableSequence, Sequence
from dataclasses import dataclass, field
from functools import cached_property

import attrs
import pytest

from durable_queue import task
from tests.core.engine.common import memory_only

pytestmark = memory_only

NUMBERS = itertools.repeat(0)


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


@attrs.define
class Visit(Counts):
    """Its field is a slot, and its base class gives it a `__dict__` too."""

    url: str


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
        (deque[int], deque([1], maxlen=3), "deque is stored without its maxlen"),
        (list[MutableSequence[int]], [deque([1], maxlen=3)], "without its maxlen"),
        (
            defaultdict[str, int],
            defaultdict(lambda: 5),
            "defaultdict is stored without its factory",
        ),
        (defaultdict[str, int], defaultdict(lambda: next(NUMBERS)), "without its factory"),
        (Page, changed(Page("A"), **{"secret@example.com": 1}), "without one of its attributes"),
        (Page, changed(Page("A"), visits=2), "Page is stored without its attribute 'visits'"),
        (Page | None, changed(Page("A"), note="secret"), "Page is stored without its attribute 'note'"),
        (Stamped, Stamped(), "Stamped is stored without its attribute 'note'"),
        (Site, changed(Site(), counts=changed(Counts(), visits=2)), "without its attribute 'counts'"),
        (Cart, changed(Cart(), total=2), "Cart is stored without its attribute 'total'"),
        (Seat, changed(Seat(1), mark="secret"), "Seat is stored without its attribute 'mark'"),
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
        (defaultdict[str, list[int]], defaultdict(lambda: [])),  # noqa: PIE807
        (defaultdict[str, int], defaultdict(lambda: 0)),
        (Page, changed(Page("A"), token="cached")),
        (Cart, Cart()),
        (Seat, Seat(1)),
        (Ticket, Ticket()),
        (Node, Node([Node([])])),
        (Window, Window(deque())),
    ],
)
async def test_state_that_comes_back_needs_no_warning(make_queue, caplog, declared, value):
    """S22.13."""
    assert await logged_for(make_queue, caplog, declared, value) == []


async def test_an_attribute_beside_slots_is_named(result_of, caplog):
    """S22.13."""

    @task
    async def visit() -> Visit:
        return changed(Visit("a"), visits=2)

    await result_of(visit.bind())

    assert "Visit is stored without its attribute 'visits'" in caplog.text


async def test_a_task_class_is_warned_too(make_queue, caplog):
    """S22.13."""
    queue = make_queue()
    queue.register(Job)
    await queue.enqueue(changed(Job("a"), tries=1))

    assert "Job is stored without its attribute 'tries'" in caplog.text


async def test_the_checks_survive_cycles_and_dynamic_attributes(result_of):
    """S22.13, S22.16."""

    @task
    async def make() -> Root:
        return Root([Node([])])

    @task
    async def count(node: Node, lookup: Lookup) -> int:
        return len(node.children) + lookup.extra

    assert await result_of(count.bind(make.bind().output, Lookup({"extra": 1})), make) == 2


@pytest.mark.parametrize("is_lost", [False, True])
async def test_an_object_that_all_rows_refer_to_is_compared_once(make_queue, caplog, is_lost):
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
            self.catalog = None if is_lost else catalog

    @task
    async def count(rows: list[Row]) -> int:
        return len(rows)

    rows = [changed(Row(number), catalog=catalog) for number in range(50)]
    await make_queue(tasks=[count]).enqueue(count.bind(rows))

    assert len(comparisons) == 1
    assert len(caplog.messages) == is_lost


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
