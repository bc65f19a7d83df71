"""An annotation is evaluated only when it is needed (S22.1)."""

import functools
import inspect
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple, TypedDict

import attrs
import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, PayloadError, TaskContext, batched, task
from durable_queue._command.work.loading import _is_factory
from durable_queue._core.util.signatures import read_signature

if TYPE_CHECKING:
    from logging import Logger

WAY_OUT = "name 'Logger' is not defined.*not under TYPE_CHECKING"


@pytest.fixture
async def queue():
    async with DurableQueue(MemoryQueueStorage()) as queue:
        yield queue


async def run(queue, function, argument):
    queue.register(function)
    return await queue.result(await queue.enqueue(function.bind(argument)))


def passing_on(function):
    @functools.wraps(function)
    def wrapper(order: Order, log: Logger | None = None):
        return function(order)

    return wrapper


@task
def total(order: Order, log: Logger | None = None) -> int:
    return order.cents


@task
@passing_on
def wrapped(order: Order, log: Logger | None = None) -> int:
    return order.cents


@task
@batched(10)
def totals(orders: Orders, log: Logger | None = None) -> list[int]:
    return [order.cents for order in orders]


type Orders = list[Order]
type Loggers = list[Logger]


@dataclass
class InDataclass:
    order: Order
    log: Logger = field(init=False, default=None)
    quoted: "Logger" = field(init=False, default=None)


@attrs.define
class InAttrs:
    orders: list[Order]


class InTuple(NamedTuple):
    order: Order | None


class InDict(TypedDict):
    order: Order


@dataclass
class Order:
    cents: int

    @task
    def doubled(self: Order) -> Order:
        return Order(2 * self.cents)


@dataclass
class Logged:
    task_type = "logged"
    log: Logger


@pytest.mark.parametrize("function", [total, wrapped, totals])
async def test_a_function_names_a_later_class_and_a_type_for_checkers(queue, function):
    assert await run(queue, function, Order(3)) == 3


async def test_a_method_annotates_self_with_its_class(queue):
    assert await run(queue, Order.doubled, Order(2)) == Order(4)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (InDataclass, InDataclass(Order(1))),
        (InAttrs, InAttrs([Order(1)])),
        (InTuple, InTuple(Order(1))),
        (InDict, {"order": Order(1)}),
    ],
)
async def test_a_field_names_a_later_class(queue, kind, value):
    @task
    def same(given: kind) -> kind:
        return given

    assert await run(queue, same, value) == value


async def test_only_a_call_that_gives_the_parameter_needs_its_type(queue):
    queue.register(total)
    with pytest.raises(PayloadError, match=rf"\$\.log: .*{WAY_OUT}"):
        await queue.enqueue(total.bind(Order(1), log=None))


async def test_the_type_of_an_optional_parameter_may_be_defined_after_the_registration(queue):
    @task
    def paint(color: Color | None = None) -> str:
        return color.name

    queue.register(paint)

    @dataclass
    class Color:
        name: str

    assert await queue.result(await queue.enqueue(paint.bind(Color("red")))) == "red"


def takes_logger(log: Logger) -> None: ...
def returns_logger() -> Logger: ...
def takes_alias(logs: Loggers) -> None: ...
def takes_class(logged: Logged) -> None: ...


@pytest.mark.parametrize(
    "function", [takes_logger, returns_logger, takes_alias, batched(2)(takes_alias), takes_class]
)
async def test_a_type_that_is_needed_and_missing_is_named(queue, function):
    declared = task(function)
    with pytest.raises(TypeError, match=WAY_OUT):
        queue.register(declared)


async def test_a_field_of_a_task_class_that_is_missing_is_named(queue):
    with pytest.raises(TypeError, match=WAY_OUT):
        queue.register(Logged)


def test_defining_a_task_evaluates_no_annotation():
    evaluated = []

    @task(cache=True)
    @batched(2)
    def count(items: evaluated.append("items")) -> evaluated.append("result"): ...

    count.bind(1)
    assert evaluated == []


def test_a_parameter_for_the_context_is_refused_beside_a_missing_type():
    def work(log: Logger, context: TaskContext): ...

    with pytest.raises(TypeError, match="drop the parameter 'context'"):
        task(work)


async def test_options_and_handlers_need_no_annotations(queue):
    def key(order: Logger) -> Logger:
        return str(order.cents)

    queue.register(total, cache_by=key, limit_by=key, max_concurrent=1)

    @queue.handler(Order, type="order")
    def handle(order: Order, context: Logger) -> Logger:
        return order.cents

    assert await queue.result(await queue.enqueue(total.bind(Order(1)))) == 1
    assert await queue.result(await queue.enqueue(Order(2))) == 2


def test_the_factory_of_a_queue_needs_no_annotations():
    def make_queue() -> Logger: ...

    assert _is_factory(make_queue)


def make_callables(note):
    def plain(a: note(), /, b: note() = 1, *c, d, e=2, **f) -> note(): ...

    @functools.wraps(plain)
    def wrapper(x, *args): ...

    class Holder:
        def __call__(self, a: note(), b=1): ...

        method = wrapper

    return [plain, wrapper, functools.partial(wrapper, 1), functools.cache(plain), Holder(), Holder().method]


@pytest.mark.parametrize("follow_wrapped", [True, False])
@pytest.mark.parametrize("index", range(6))
def test_a_signature_is_that_of_inspect_without_any_evaluation(index, follow_wrapped):
    def parameters(read):
        try:
            signature = read(function, follow_wrapped=follow_wrapped)
        except ValueError:
            return None
        return [(one.name, one.kind, one.default) for one in signature.parameters.values()]

    evaluated = []
    function = make_callables(lambda: evaluated.append(1))[index]
    ours = parameters(read_signature)
    assert evaluated == []
    assert ours == parameters(inspect.signature)


async def test_a_name_that_was_reused_after_the_definition_is_named_as_the_cause(queue):
    day = int

    @task
    def report(when: day) -> None: ...

    day = 3

    with pytest.raises(TypeError, match="rename any variable or method that reuses its name"):
        queue.register(report)
