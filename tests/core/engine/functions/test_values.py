"""A value arrives as it was, or the queue says why not."""

import json
from abc import ABC, abstractmethod
from argparse import Namespace
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from http import HTTPMethod, HTTPStatus
from pathlib import Path
from typing import Any, Generic, Literal, NamedTuple, TypedDict, TypeVar

import attrs
import pytest

from durable_queue import PayloadError, StoredTask, TaskFailedError, task
from durable_queue.encryption import Keys, new_key
from durable_queue.serialization import make_converter
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, atomic_only, memory_only
from tests.core.engine.functions.samples import calls, making, reading

T, U = TypeVar("T"), TypeVar("U")
NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)
PAGES = [9, 10, 2, 1]


@dataclass
class Order(ABC):
    cents: int

    @abstractmethod
    def due(self): ...


@dataclass
class Discounted(Order):
    discount: int

    def due(self):
        return self.cents - self.discount


@dataclass
class Gift(Order):
    def due(self):
        return 0


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class Tagged(Box[T]):
    tag: str


@dataclass
class Labelled(Box[T], Generic[T, U]):
    label: U


@dataclass(frozen=True)
class Code:
    number: int


@dataclass(frozen=True)
class LongCode(Code):
    area: int


class Priority(Enum):
    LOW = 1


class Alarm(Enum):
    FIRE = 1


class Markup(str):
    __slots__ = ()


class Settings(dict):
    pass


class Point(NamedTuple):
    x: int
    y: int


class Mirrored(NamedTuple):
    y: int
    x: int


class Row(TypedDict):
    id: int


class NamedRow(Row):
    name: str


class FileRow(NamedRow):
    path: Path


class AnyBasket(TypedDict):
    first: Order


class Basket(TypedDict):
    first: Discounted


class Tree(TypedDict):
    parts: "list[Tree]"
    index: "dict[str, Tree]"


@dataclass
class Seconds:
    wait: int


@dataclass
class Span:
    wait: timedelta


SALE = Discounted(100, 30)


@pytest.mark.parametrize("options", [{}, {"encryption": Keys([new_key()])}], ids=["plain", "encrypted"])
async def test_a_dict_keeps_its_order(result_of, options):
    """S1.11, S22.13: given directly, around outputs, and as a result."""

    @task
    async def page(number: int) -> dict[str, int]:
        return {"z": number, "a": 0}

    @task
    async def join(pages: dict[int, dict[str, int]], given: OrderedDict[str, NamedRow]) -> dict[str, str]:
        return {"pages": repr(pages), "given": repr(list(given.items()))}

    given = OrderedDict(b={"name": "b", "id": 2}, a={"id": 1, "name": "a"})
    book = await result_of(
        join.bind(defaultdict(dict, {n: page.bind(n).output for n in PAGES}), given), page, **options
    )

    assert list(book.items()) == [
        ("pages", repr(defaultdict(dict, {n: {"z": n, "a": 0} for n in PAGES}))),
        ("given", "[('b', {'name': 'b', 'id': 2}), ('a', {'id': 1, 'name': 'a'})]"),
    ]


@atomic_only
async def test_the_dict_of_a_parent_keeps_its_order(result_of):
    """S22.13, S23.2."""
    leaf = making(int, 0, "leaf")
    parent = making(dict[int, int], lambda: {number: leaf.bind().output for number in PAGES})

    assert list(await result_of(parent.bind(), leaf)) == PAGES


def test_records_are_equal_whatever_the_order_of_their_dicts():
    """S1.2."""
    one = StoredTask(id="a", type="t", created_at=NOON, payload={"x": 1, "y": 2}, result=[{"x": 1, "y": 2}])
    other = attrs.evolve(one, payload={"y": 2, "x": 1}, result=[{"y": 2, "x": 1}])

    assert (other.payload_text, other, hash(other)) == ('{"y":2,"x":1}', one, hash(one))
    assert attrs.evolve(one, payload={"y": 1, "x": 2}) != one
    assert attrs.evolve(one, result=None) != one


def test_a_template_is_recognized_after_a_storage_has_reordered_its_keys():
    """C2.10: jsonb puts short keys first."""
    payload = {"x": None, "$outputs": [["b", "x"]]}
    record = StoredTask(id="a", type="t", created_at=NOON, depends_on=["b"], payload=payload)

    assert record.takes_outputs
    assert attrs.evolve(record, result=payload).result_text.startswith('{"x"')
    assert StoredTask.from_json({**record.to_json(), "payload": payload}).takes_outputs


async def test_a_schedule_takes_over_another_order(make_queue, clock):
    """S22.13: although the two records are equal."""
    read = reading(dict[str, int])
    async with make_queue(tasks=[read]) as queue:
        await queue.schedule("hourly", read.bind({"a": 1, "b": 2}), every=HOUR)
        run = await queue.schedule("hourly", read.bind({"b": 2, "a": 1}), every=HOUR)
        await advance(queue, clock, HOUR)

        assert await queue.result(run.task_id) == "{'b': 2, 'a': 1}"


@pytest.mark.medium
@memory_only
@pytest.mark.parametrize(
    ("returns", "value", "reads"),
    [
        (Discounted, SALE, Order),
        (Discounted | None, SALE, Order | None),
        (Discounted | Gift, Gift(5), Order),
        (list[Discounted], [SALE], list[Order]),
        (tuple[Discounted, Gift], (SALE, Gift(5)), Sequence[Order]),
        (dict[int, tuple[Discounted, ...]], {1: (SALE,)}, Mapping[int, tuple[Order, ...]]),
        (Box[Discounted], Box(SALE), Box[Order]),
        (NamedRow, {"id": 1, "name": "a"}, Row),
        (Sequence[Discounted], [SALE], list[Order]),
        (Mapping[str, Discounted], {"a": SALE}, dict[str, Order]),
        (Basket, {"first": SALE}, Mapping[str, Order]),
        (dict[str, Discounted], {"first": SALE}, AnyBasket),
        (datetime, NOON, date),
        (bool, True, int),
        (dict[HTTPStatus, HTTPMethod], {HTTPStatus.OK: HTTPMethod.GET}, dict[int, str]),
    ],
)
async def test_a_subclass_reaches_a_parameter_of_its_base_class(result_of, caplog, returns, value, reads):
    """S22.16."""
    make = making(returns, value)

    assert await result_of(reading(reads).bind(make.bind().output), make) == repr(value)
    assert caplog.text == ""


@atomic_only
@pytest.mark.parametrize("options", [{}, {"encryption": Keys([new_key()])}], ids=["plain", "encrypted"])
async def test_subclasses_pass_through_parents_side_by_side(result_of, options):
    """S22.10, S22.16: a default is not taken for the subclass of the function that has failed."""
    sale, gift = making(Discounted, SALE, "sale"), making(Gift, Gift(5), "gift")
    broken = making(Discounted, lambda: 1 / 0, "broken")
    one = making(Order, lambda: sale.bind().output, "one")
    both = making(
        dict[int, list[Order | None]],
        lambda: {7: [one.bind().output, gift.bind().output, broken.bind().output_or(None)]},
        "both",
    )
    functions, expected = [sale, gift, broken, one], {7: [SALE, Gift(5), None]}

    assert await result_of(both.bind(), *functions, **options) == expected
    read = reading(Mapping[int, list[Order | None]]).bind(both.bind().output)
    assert await result_of(read, both, *functions, **options) == repr(expected)


@atomic_only
async def test_a_function_may_pass_on_a_subclass_that_it_has_received(result_of):
    """S22.16: as its result and as an argument, also inside an object. It may return another one."""

    @task
    async def check(order: Order, row: Row) -> tuple[Box[Order | Seconds], Row]:
        return Box(order), row

    @task
    async def forward(order: Order, row: Row) -> tuple[Box[Order | Seconds], Row]:
        return check.bind(order, row).output

    @task
    async def replace(order: Order) -> Order:
        return Gift(order.cents)

    sale, row = making(Discounted, SALE, "sale"), making(NamedRow, {"id": 1, "name": "a"}, "row")
    call = forward.bind(sale.bind().output, row.bind().output)

    assert await result_of(call, check, sale, row) == (Box(SALE), {"id": 1, "name": "a"})
    assert await result_of(replace.bind(sale.bind().output), sale) == Gift(100)


@memory_only
@pytest.mark.parametrize(
    ("returns", "value", "declared"),
    [
        (Tagged[Path], Tagged(Path("a"), "new"), Box[Path]),
        (Tagged[list[Path]], Tagged([Path("a")], "new"), Box[list[Path]]),
        (Labelled[int, Path], Labelled(1, Path("a")), Box[int]),
        (dict[LongCode, int], {LongCode(1, 2): 3}, dict[Code, int]),
        (FileRow, {"id": 1, "name": "a", "path": Path("a")}, Row),
        (HTTPMethod, HTTPMethod.GET, str),
    ],
)
async def test_passing_on_keeps_what_a_subclass_adds(result_of, returns, value, declared):
    """S22.16."""

    @task
    async def forward(received: declared) -> declared:
        return received

    make = making(returns, value)

    assert repr(await result_of(forward.bind(make.bind().output), make)) == repr(value)


@memory_only
@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (dict[str, int], Counter("aab")),
        (dict[str, list[int]], defaultdict(list, a=[1])),
        (dict[str, int], Settings(a=1)),
        (str, Markup("a &amp; b")),
        (int, HTTPStatus.NOT_FOUND),
        (float, 3),
        (float | None, 2**53 + 1),
        (Sequence[int], [1, 2]),
        (Sequence[int], (1, 2)),
        (Sequence[int], range(3)),
        (tuple[int, int], Point(1, 2)),
        (date, NOON),
        (Order, SALE),
        (Row, {"id": 1, "path": Path("a")}),
        (str | Path, Path("a")),
    ],
    ids=str,
)
async def test_a_value_keeps_its_class_under_a_wider_annotation(result_of, declared, value):
    """S22.13: as an argument and as a result."""

    @task
    async def both(received: declared) -> declared:
        calls.append(received)
        return received

    returned = await result_of(both.bind(value))

    assert [(type(each), repr(each)) for each in (*calls, returned)] == [(type(value), repr(value))] * 2


@memory_only
@pytest.mark.parametrize(
    ("stored_as", "arrives"),
    [("shop:Seconds", "shop"), ("moved:Hours", "other"), ("moved:Seconds", None), ("shop:Minutes", None)],
)
async def test_a_subclass_that_an_earlier_release_has_stored_is_found_by_its_name(
    make_queue, storage, stored_as, arrives
):
    """S22.16: here it has the name of its base class, and of another subclass."""
    subclasses = [type("Seconds", (Seconds,), {"__module__": module}) for module in ("shop", "other")]
    subclasses.append(type("Hours", (Seconds,), {"__module__": "other"}))
    make = making(Seconds, Seconds(5))
    async with make_queue(tasks=[make]) as queue:
        record = await queue.wait(await queue.enqueue(make.bind()))
        facts = json.dumps({"class": [stored_as, f"{__name__}:Seconds"]})
        await storage.update(attrs.evolve(record, result_facts=facts))

        if arrives:
            assert type(await queue.result(record.id)).__module__ == arrives
        else:
            with pytest.raises(PayloadError, match=f"stored as '{stored_as}', which is not defined here"):
                await queue.result(record.id)
    del subclasses


async def test_an_output_of_another_type_needs_its_function_where_it_is_read(make_queue, clock):
    """S22.16: an output of the declared type does not."""
    sale, code, read = making(Discounted, SALE, "sale"), making(Code, Code(1), "code"), reading(Order)
    read_code = reading(Code, type="read_code")
    async with make_queue(tasks=[sale, code, read, read_code]) as first:
        wider = await first.enqueue(read.bind(sale.bind().output).options(delay=HOUR))
        alike = await first.enqueue(read_code.bind(code.bind().output).options(delay=HOUR))
        await first.drain()
    async with make_queue(tasks=[read, read_code]) as second:
        await advance(second, clock, HOUR)

        assert await second.result(alike) == repr(Code(1))
        with pytest.raises(TaskFailedError, match=r"'sale', which is not registered here; add it to tasks="):
            await second.result(wider)
        second.register(sale)
        assert await second.result(await second.retry(wider)) == repr(SALE)


@memory_only
@pytest.mark.parametrize(
    ("returns", "reads"),
    [
        (int, timedelta),
        (float | None, timedelta | None),
        (timedelta, float),
        (str, bytes),
        (str, Path),
        (Path, str),
        (Priority, Alarm),
        (Point, Mirrored),
        (list[int], tuple[int, ...]),
        (list[Path], list[str]),
        (dict[int, str], dict[str, Any]),
        (dict[str, tuple[str, int]], dict[str, tuple[str, timedelta]]),
        (Seconds, Span),
        (Seconds, dict[str, Any]),
        (dict[str, int], Seconds),
    ],
    ids=str,
)
async def test_an_output_of_an_unrelated_type_is_refused(make_queue, returns, reads):
    """S22.9."""
    make, read = making(returns, None), reading(reads)
    queue = make_queue(tasks=[make, read])

    with pytest.raises(PayloadError, match=r"^\$\.value: must be .* so declare the type that it has"):
        await queue.enqueue(read.bind(make.bind().output))
    assert await queue.get_tasks() == []


@memory_only
@pytest.mark.parametrize(
    ("returns", "value", "reads", "said"),
    [
        (Any, 30, timedelta, ": must be of type timedelta, not int"),
        (Literal[30], 30, timedelta, ": must be of type timedelta, not int"),
        (Any, "a", Path, ": must be of type Path, not str"),
        (Any, Priority.LOW, Alarm, ": must be of type Alarm, not Priority"),
        (Any, {"wait": 5}, Seconds, ": must be of type Seconds, not dict"),
        (Any, [1, "2"], list[int], r"\[1\]: must be "),
        (int | None, None, int, ": must be "),
        (str | Path, Path("a"), str, ": must be of type str, not "),
        (Order, Gift(5), Discounted, ": must be of type Discounted, not Gift"),
        (Sequence[int], (1,), list[int], r": must be of type list\[int\], not tuple"),
    ],
    ids=str,
)
async def test_an_output_whose_value_does_not_fit_fails_its_reader(result_of, returns, value, reads, said):
    """S22.9: the annotations leave it open."""
    make = making(returns, value)

    with pytest.raises(TaskFailedError, match=rf"of 'read' failed .* PayloadError: \$\.value{said}"):
        await result_of(reading(reads).bind(make.bind().output), make)
    assert calls == []


@memory_only
@pytest.mark.parametrize(
    ("returns", "value", "reads"),
    [
        (int, 5, int | timedelta),
        (timedelta, HOUR, int | timedelta),
        (str, "abcd", str | bytes),
        (bytes, b"abc", str | bytes),
        (date | None, NOON.date(), str | date | None),
        (int, 2**53 + 1, float),
        (int, 2**53 + 1, float | None),
        (list[int], [1], Sequence[float]),
        (dict[str, list[Path]], {"a": [Path("a")]}, Mapping[str, list[str | Path]]),
        (Decimal, Decimal("1.5"), Any),
        (list[bytes], [b"a"], list),
        (Sequence[int], (1,), Any),
        (dict[Priority, int], {Priority.LOW: 1}, Any),
        (list[Seconds | dict[str, int]], [{"z": 1, "wait": 2}, Seconds(3)], Any),
        (Row, {"id": 1}, dict),
        (Tree, {"parts": [], "index": {}}, Any),
        (Any, {"a": (1.5, b"b")}, Any),
        (Any, HOUR, timedelta),
        (Any, {"id": 1, "name": "a"}, Row),
    ],
    ids=str,
)
async def test_a_reader_with_another_annotation_gets_the_value_that_was_returned(
    result_of, caplog, returns, value, reads
):
    """S22.9."""
    make = making(returns, value)

    assert await result_of(reading(reads).bind(make.bind().output), make) == repr(value)
    assert caplog.text == ""


@memory_only
async def test_the_cache_takes_a_value_and_an_output_that_gives_it_as_one_call(make_queue):
    """S29.1: but not an equal sequence of another class."""
    paths = [Path("no such file")]
    make, read = making(list[Path], paths), reading(Sequence[Path], cache="arguments")
    async with make_queue(tasks=[make, read]) as queue:
        arguments = paths, make.bind().output, tuple(paths)
        results = [await queue.result(await queue.enqueue(read.bind(each))) for each in arguments]

    assert (results, len(calls)) == ([repr(paths), repr(paths), repr(tuple(paths))], 2)


@memory_only
async def test_a_dict_with_a_subclass_output_gets_the_typed_dict_that_keeps_its_keys(result_of):
    """S22.16."""

    class Short(TypedDict):
        order: Order

    class Long(Short):
        note: str

    sale = making(Discounted, SALE)
    call = reading(Short | Long).bind({"order": sale.bind().output, "note": "a"})

    assert await result_of(call, sale) == repr({"order": SALE, "note": "a"})


@memory_only
@pytest.mark.parametrize(
    ("declared", "value", "said"),
    [
        (
            Any,
            Namespace(rate=0.1),
            "Namespace cannot be stored; convert it, as to a list, a dict or a dataclass",
        ),
        (Any, {"a": 1}.keys(), "dict_keys cannot be stored; convert it"),
        (Any, make_dataclass("Local", [])(), "Local is not declared here.* at the top level of a module"),
        (
            Seconds,
            type("Local", (Seconds,), {})(1),
            "Local is not declared here.* at the top level of a module",
        ),
    ],
    ids=["object", "view", "local class", "local subclass"],
)
async def test_a_value_that_would_not_come_back_is_refused_with_the_way_out(result_of, declared, value, said):
    """S22.13: a result fails its task."""
    with pytest.raises(PayloadError, match=rf"^\$\.value: .*{said}"):
        await result_of(reading(declared).bind(value))
    with pytest.raises(TaskFailedError, match=rf"{said}.*in the result of 'make'"):
        await result_of(making(declared, value).bind())


@memory_only
async def test_a_parent_without_an_annotation_passes_on_the_value_of_its_child(result_of):
    price = making(Decimal, Decimal("1.5"), "price")
    parent = making(Any, lambda: [price.bind().output])

    assert await result_of(parent.bind(), price) == [Decimal("1.5")]
    assert (
        await result_of(reading(list[Decimal]).bind(parent.bind().output), parent, price)
        == "[Decimal('1.5')]"
    )


class Array:
    """Compares element by element, as the arrays of numpy do."""

    def __init__(self, values):
        self.values = list(values)

    def __eq__(self, other):
        return Array(ours == theirs for ours, theirs in zip(self.values, other.values, strict=True))

    __hash__ = None

    def __bool__(self):
        raise ValueError("several elements have no single truth value")

    def __repr__(self):
        return f"Array({self.values})"


@memory_only
async def test_a_type_with_hooks_needs_no_single_truth_value(result_of):
    """S2.2: but hooks that do not read what they write are still found."""
    converter, read = make_converter(), reading(list[Array])
    converter.register_unstructure_hook(Array, lambda array: array.values)
    converter.register_structure_hook(Array, lambda values, _: Array(map(abs, values)))

    assert await result_of(read.bind([Array([1, 2])]), converter=converter) == "[Array([1, 2])]"
    with pytest.raises(PayloadError, match="does not come back equal"):
        await result_of(read.bind([Array([1, -2])]), converter=converter)


@memory_only
@pytest.mark.parametrize(
    ("module", "said"),
    [("shop", r"tests\..*\.Seconds, not shop\.Seconds"), (__name__, "not another definition of")],
)
async def test_an_error_tells_two_classes_of_one_name_apart(result_of, module, said):
    """S1.11."""
    other = make_dataclass("Seconds", [("wait", int)])
    other.__module__ = module

    with pytest.raises(PayloadError, match=said):
        await result_of(reading(Seconds | None).bind(other(5)))


@memory_only
async def test_a_value_of_the_wrong_type_is_told_the_declared_one(result_of):
    """S1.11."""
    with pytest.raises(PayloadError, match=r"\$\.value: must be of type Path, not str \(in a call of 'read'"):
        await result_of(reading(Path).bind("a.txt"))
