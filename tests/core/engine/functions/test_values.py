"""A value arrives as it was, or the queue says why not."""

import json
import re
from abc import ABC, abstractmethod
from argparse import Namespace
from collections import OrderedDict, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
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


@dataclass
class Options:
    retries: int
    wait: timedelta = HOUR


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


class TextRow(TypedDict):
    id: str
    name: str


class PathRow(TypedDict):
    id: Path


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


def making(annotation, value, name="make"):
    """Return a task function that is declared to return a type, and returns a value or what a function gives."""

    async def make():
        return value() if callable(value) else value

    make.__annotations__ = {"return": annotation}
    return task(make, type=name)


def reading(annotation):
    """Return a task function whose parameter has a type, and which returns the repr of its argument."""

    async def read(value):
        return repr(value)

    read.__annotations__ = {"value": annotation, "return": str}
    return task(read)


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
        ("pages", repr({n: {"z": n, "a": 0} for n in PAGES})),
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
    """S22.16: as its result and as an argument, also inside an object. Another subclass is refused."""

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
    with pytest.raises(
        TaskFailedError, match=r"not its subclass Gift \(in the result of 'replace', which has -> Order"
    ):
        await result_of(replace.bind(sale.bind().output), sale)


@memory_only
@pytest.mark.parametrize(
    ("returns", "value", "declared", "arrives", "warnings"),
    [
        (Tagged[Path], Tagged(Path("a"), "new"), Box[Path], Tagged(Path("a"), "new"), 0),
        (Tagged[list[Path]], Tagged([Path("a")], "new"), Box[list[Path]], Tagged([Path("a")], "new"), 0),
        (Labelled[int, Path], Labelled(1, Path("a")), Box[int], Box(1), 1),
        (dict[LongCode, int], {LongCode(1, 2): 3}, dict[Code, int], {Code(1): 3}, 2),
        (FileRow, {"id": 1, "name": "a", "path": Path("a")}, Row, {"id": 1, "name": "a"}, 1),
    ],
)
async def test_passing_on_does_not_fail_for_what_a_subclass_adds(
    result_of, caplog, returns, value, declared, arrives, warnings
):
    """S22.16: 0.3.0 ran these programs, with the base class."""

    @task
    async def forward(received: declared) -> declared:
        return received

    make = making(returns, value)

    assert await result_of(forward.bind(make.bind().output), make) == arrives
    assert len(caplog.messages) == warnings
    assert caplog.text.count("is stored without its") == min(warnings, 1)


@memory_only
async def test_only_what_stood_for_a_base_class_is_accepted_afterwards(make_queue):
    """S22.16."""

    @task
    async def take(order: Order, gift: Gift, method: HTTPMethod, row: Row) -> None: ...

    sale, row = making(Discounted, SALE, "sale"), making(NamedRow, {"id": 1, "name": "a"}, "row")
    read = reading(tuple[Order, Any, Row])
    async with make_queue(tasks=[sale, row, take, read]) as queue:
        await queue.result(
            await queue.enqueue(take.bind(sale.bind().output, Gift(5), HTTPMethod.GET, row.bind().output))
        )

        await queue.enqueue(read.bind((SALE, None, {"id": 1, "name": "b"})))
        for value in (
            (Gift(5), None, {"id": 1}),
            (SALE, HTTPMethod.GET, {"id": 1}),
            (SALE, None, {"id": 1, "nam": ""}),
        ):
            with pytest.raises(PayloadError):
                await queue.enqueue(read.bind(value))


@memory_only
async def test_a_received_enum_can_be_stored_like_the_text_that_was_declared(result_of, caplog):
    """S22.16."""

    @task
    async def describe(method: str) -> dict[str, Any]:
        return {method: [method]}

    make = making(HTTPMethod, HTTPMethod.GET)

    assert repr(await result_of(describe.bind(make.bind().output), make)) == "{'GET': ['GET']}"
    assert "HTTPMethod is stored without its class, and comes back as str" in caplog.text


@memory_only
async def test_a_subclass_in_a_result_can_be_enqueued_again(make_queue):
    """S22.16."""
    sale, read = making(Discounted, SALE, "sale"), reading(Order)
    parent = making(Order, lambda: sale.bind().output)
    async with make_queue(tasks=[sale, parent, read]) as queue:
        with pytest.raises(PayloadError, match="not its subclass Discounted"):
            await queue.enqueue(read.bind(SALE))
        order = await queue.result(await queue.enqueue(parent.bind()))

        assert await queue.result(await queue.enqueue(read.bind(order))) == repr(SALE)


@memory_only
@pytest.mark.parametrize(
    ("stored_as", "arrives", "warnings"),
    [
        ("shop:Seconds", "shop", 0),
        ("moved:Hours", "other", 0),
        ("moved:Seconds", __name__, 1),
        ("shop:Minutes", __name__, 1),
    ],
)
async def test_a_stored_subclass_is_found_by_its_name(
    make_queue, storage, caplog, stored_as, arrives, warnings
):
    """S22.16: here it has the name of its base class, and of another subclass."""
    subclasses = [type("Seconds", (Seconds,), {"__module__": module}) for module in ("shop", "other")]
    subclasses.append(type("Hours", (Seconds,), {"__module__": "other"}))
    make = making(Seconds, Seconds(5))
    async with make_queue(tasks=[make]) as queue:
        record = await queue.wait(await queue.enqueue(make.bind()))
        facts = json.dumps({"class": [stored_as, f"{__name__}:Seconds"]})
        await storage.update(attrs.evolve(record, result_facts=facts))

        assert type(await queue.result(record.id)).__module__ == arrives
    assert caplog.text.count("is not defined here") == warnings
    del subclasses


async def test_a_reader_that_lacks_the_function_of_a_subclass_is_warned(make_queue, clock, caplog):
    """S22.16."""
    make, read = making(NamedRow, {"id": 1, "name": "a"}), reading(Row)
    async with make_queue(tasks=[make, read]) as first:
        task_id = await first.enqueue(read.bind(make.bind().output).options(delay=HOUR))
        await first.drain()
    async with make_queue(tasks=[read]) as second:
        await advance(second, clock, HOUR)

        assert await second.result(task_id) == "{'id': 1}"
    assert "because 'make' is not registered here" in caplog.text


@memory_only
@pytest.mark.parametrize(
    ("returns", "reads", "said"),
    [
        (int, timedelta, "int would be misread as timedelta"),
        (float | None, timedelta | None, "float would be misread as timedelta"),
        (Literal[30], timedelta, "would be misread as timedelta"),
        (timedelta, float, "timedelta would be misread as float"),
        (timedelta, int | timedelta, "timedelta would be misread as int"),
        (str, bytes, "str would be misread as bytes"),
        (Decimal, bytes, "Decimal would be misread as bytes"),
        (bytes, Path, "bytes would be misread as Path"),
        (list[bytes], tuple[str, ...], "bytes would come back as a str"),
        (dict[str, tuple[str, int]], dict[str, tuple[str, timedelta]], "int would be misread as timedelta"),
        (Seconds, Span, "int would be misread as timedelta"),
        (dict[str, int], Span, "int would be misread as timedelta"),
    ],
)
async def test_an_output_that_would_be_misread_is_refused(result_of, returns, reads, said):
    """S22.9."""
    make = making(returns, None)

    with pytest.raises(PayloadError, match=rf"\$\.value: this output's .*{said}"):
        await result_of(reading(reads).bind(make.bind().output), make)


@memory_only
@pytest.mark.parametrize(
    ("returns", "value", "reads", "arrives"),
    [
        (Seconds, Seconds(5), dict[str, Any], {"wait": 5}),
        (str, "a", Path, Path("a")),
        (dict[str, Path], {"id": Path("a"), "name": Path("b")}, TextRow, {"id": "a", "name": "b"}),
        (dict[str, int], {"retries": 3}, Options, Options(3)),
        (dict[str, Any], {"retries": 3}, Options, Options(3)),
        (TextRow, {"id": "a", "name": "b"}, PathRow, {"id": Path("a"), "name": "b"}),
        (int, 5, int | timedelta, 5),
        (str, "abcd", str | bytes, "abcd"),
        (int, 5, float, 5.0),
        (list[Path], [Path("a")], tuple[str, ...], ("a",)),
        (list[dict[str, int | None]], [{"a": 1}], Any, [{"a": 1}]),
        (Row, {"id": 1}, dict, {"id": 1}),
        (Tree, {"parts": [], "index": {}}, Any, {"parts": [], "index": {}}),
        (Any, {"a": [1.5]}, Any, {"a": [1.5]}),
    ],
)
async def test_a_reader_with_another_annotation_gets_its_value(
    result_of, caplog, returns, value, reads, arrives
):
    """S22.9: nothing is refused or logged."""
    make = making(returns, value)

    assert await result_of(reading(reads).bind(make.bind().output), make) == repr(arrives)
    assert caplog.text == ""


@memory_only
@pytest.mark.parametrize(
    ("returns", "value", "reads", "advice"),
    [
        (Decimal, Decimal("1.5"), Any, "'value' of 'read' .* annotate it as value: Decimal"),
        (list[bytes], [b"a"], list, r"'value' of 'read' .* annotate it as value: list\[bytes\]"),
        (Sequence[int], (1,), Any, r"'value' of 'read' .* annotate it as value: .*Sequence\[int\]"),
        (Seconds, Seconds(5), dict, "'value' of 'read' .* annotate it as value: Seconds"),
        (dict[int, str], {1: "a"}, dict[str, Any], r"'value' of 'read' .* as value: dict\[int, str\]"),
        (Any, b"hello", Any, "result of 'make' .* with -> bytes"),
        (Any, {"a": (1, "b")}, Any, r"result of 'make' .* with -> dict\[str, tuple\[int, str\]\]"),
        (Any, 30, timedelta, "result of 'make' .* with -> timedelta"),
    ],
)
async def test_the_log_names_the_annotation_that_a_value_needs(
    make_queue, caplog, returns, value, reads, advice
):
    """Each function gets that warning only once."""
    make, read = making(returns, value), reading(reads)
    async with make_queue(tasks=[make, read]) as queue:
        for _ in range(2):
            await queue.result(await queue.enqueue(read.bind(make.bind().output)))

    [warning] = caplog.messages
    assert re.search(advice, warning)


@memory_only
@pytest.mark.parametrize(
    ("value", "reads"),
    [
        (LongCode(1, 2), make_dataclass("Other", [("number", int)])),
        (HTTPStatus.OK, IntEnum("Other", {"BIG": 200})),
        (Point(1, 2), Mirrored),
    ],
)
async def test_an_output_that_becomes_an_unrelated_class_is_warned_of(result_of, caplog, value, reads):
    make = making(type(value), value)

    assert reads.__name__ in await result_of(reading(reads).bind(make.bind().output), make)
    said = f"'read' may get an output of type {type(value).__name__} where it declares {reads.__name__}"
    warning, *others = caplog.messages
    assert said in warning
    assert ["loses a field" in each for each in others] == [True] * isinstance(value, LongCode)


@memory_only
@pytest.mark.parametrize(
    ("declared", "number", "arrives"),
    [
        (float, 2**53, 2.0**53),
        (float, 2**53 + 1, 2.0**53),
        (float | None, 2**53 + 1, 2.0**53),
        (int | float, 2**53 + 1, 2**53 + 1),
    ],
)
async def test_an_integer_that_is_rounded_for_a_float_is_warned_of(
    result_of, caplog, declared, number, arrives
):
    make = making(int, number)

    assert await result_of(reading(declared).bind(make.bind().output), make) == repr(arrives)
    assert caplog.text.count("a large integer is rounded") == (arrives != number)


@memory_only
async def test_the_annotation_that_is_suggested_for_a_defaultdict_works(result_of, caplog):
    counts = defaultdict(int, a=1)
    await result_of(making(Any, counts).bind())

    assert caplog.text.endswith("defaultdict[str, int]\n")
    assert await result_of(making(defaultdict[str, int], counts).bind()) == counts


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
async def test_a_suggested_annotation_can_be_pasted_into_a_script(result_of, caplog):
    item = make_dataclass("Item", [])
    item.__module__ = "__main__"
    await result_of(making(Any, [item()]).bind())

    assert caplog.text.endswith("-> list[Item]\n")


@memory_only
@pytest.mark.parametrize(
    ("value", "said"),
    [
        ([Seconds(1)], r"; annotate the parameter as value: list\[.*Seconds\] \(in"),
        (print, r"is not JSON \(in"),
        (Namespace(rate=0.1), "Namespace is not JSON; pass its values in a dict or a dataclass, or annotate"),
    ],
)
async def test_a_refused_argument_is_told_the_annotation_that_would_store_it(result_of, value, said):
    with pytest.raises(PayloadError, match=said):
        await result_of(reading(Any).bind(value))


@memory_only
async def test_a_parent_without_an_annotation_is_warned(result_of, caplog):
    price = making(Decimal, Decimal("1.5"), "price")

    assert await result_of(making(Any, lambda: [price.bind().output]).bind(), price) == ["1.5"]
    [warning] = caplog.messages
    assert re.search(r"result of 'make' .* with -> list\[(decimal\.)?Decimal\]", warning)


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
