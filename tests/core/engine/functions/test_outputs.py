"""Outputs as arguments."""

import operator
import os
import pickle
from collections import Counter, OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any, NamedTuple, TypedDict

import pytest

from durable_queue import (
    DependencyCycleError,
    PayloadError,
    QueueStorageFailure,
    TaskStateError,
    TaskStatus,
    UnknownTaskTypeError,
    task,
)
from durable_queue.testing import FlakyStorage, advance
from tests.core.engine.common import HOUR, RUN, SECOND, assert_task, atomic_only, memory_only
from tests.core.engine.functions.samples import (
    ALL,
    Page,
    broken,
    calls,
    echo,
    fetch,
    making,
    reading,
    returning,
    run,
    total,
)

DAY = date(2030, 1, 2)


class Pair(NamedTuple):
    left: Page
    right: Page


class Site(TypedDict):
    home: Page
    since: date


@dataclass
class Holder:
    task_type = "holder"
    page: Page


async def test_outputs_stand_at_any_depth_among_typed_data(queue):
    """S22.8, S22.9."""
    seen = []

    @task
    async def take(
        whole: Page, mixed: list[Page], deep: dict[date, tuple[date, list[Page] | None]], site: Site
    ):
        seen.extend([whole, mixed, deep, site])

    queue.register(take)
    a, b, day = fetch.bind("a"), fetch.bind("bb"), date(2030, 1, 2)
    await run(
        queue,
        take.bind(
            a.output,
            [b.output, Page("c", 9), a.output],
            {day: (day, [b.output])},
            {"home": a.output, "since": day},
        ),
    )

    one, two = Page("a", 1), Page("bb", 2)
    assert seen == [one, [two, Page("c", 9), one], {day: (day, [two])}, {"home": one, "since": day}]
    assert calls == ["a", "bb"]


def annotated(name, **annotations):
    """Return a task function that returns its argument."""

    async def function(value):
        return value

    function.__annotations__ = annotations
    return task(type=name)(function)


CONTAINERS = [
    (tuple[int, date], lambda number, day: (number, day)),
    (Sequence[int | date], lambda number, day: (number, day)),
    (Sequence[float | date], lambda number, day: [number, day]),
    (frozendict[str, int], lambda number, _: frozendict(tea=number, milk=4)),
    (Mapping[str, date], lambda _, day: frozendict(due=day)),
    (Counter[str], lambda number, _: Counter({"tea": number})),
    (dict[str, int], lambda number, _: Counter({"tea": number})),
    (dict[int, date], lambda _, day: {10: day, 9: DAY}),
    (list[int] | tuple[int, ...], lambda number, _: (number,)),
    (tuple[int, ...] | list[int], lambda number, _: [number]),
    (list[str] | list[date], lambda _, day: [day]),
    (dict[int, int] | dict[str, int], lambda number, _: {"1": number}),
    (dict[str, int] | dict[int, int], lambda number, _: {1: number}),
    (Any, lambda number, day: {1: (number, [frozendict({DAY: day})]), "1": OrderedDict(b=day, a=HOUR)}),
]


@memory_only
@pytest.mark.parametrize(("declared", "build"), CONTAINERS, ids=[str(case[0]) for case in CONTAINERS])
async def test_a_container_of_outputs_keeps_its_class_and_its_keys(make_queue, declared, build):
    """S22.8, S22.10: as an argument, as the result of a parent, as the output of that parent, and with defaults."""
    number, day = making(int, 3, "number"), making(date, DAY, "day")
    failing = making(Any, lambda: 1 / 0, "failing")
    parent = making(declared, lambda: build(number.bind().output, day.bind().output), "parent")
    read = reading(declared)
    arguments = [
        build(number.bind().output, day.bind().output),
        build(failing.bind().output_or(3), failing.bind().output_or(DAY)),
        parent.bind().output,
        failing.bind().output_or(build(3, DAY)),
    ]
    async with make_queue(tasks=[number, day, failing, parent, read]) as queue:
        arrived = [await queue.result(await queue.enqueue(read.bind(each))) for each in arguments]
        returned = await queue.result(await queue.enqueue(parent.bind()))

    assert [*arrived, repr(returned)] == [repr(build(3, DAY))] * 5


@pytest.mark.parametrize(("returns", "takes"), [(str, str | Path), (Path, Path | None), (str | Path,) * 2])
@memory_only
async def test_an_output_may_meet_a_wider_annotation(make_queue, returns, takes):
    source, target = annotated("source", **{"return": returns}), annotated("target", value=takes)
    queue = make_queue(tasks=[source, target])

    await queue.enqueue(target.bind(source.bind(None).output))

    assert len(await queue.get_tasks()) == 2


@memory_only
async def test_a_call_from_another_process_is_refused_if_its_name_is_ambiguous(make_queue):
    """S22.1: the wrong function would run."""
    double, triple = (task(lambda value, k=k: value * k) for k in (2, 3))
    queue = make_queue()
    queue.register(double, type="double")
    queue.register(triple, type="triple")

    with pytest.raises(UnknownTaskTypeError, match=r"@task\(type="):
        await queue.enqueue(pickle.loads(pickle.dumps(double.bind(1))))

    assert (await queue.get_task(await queue.enqueue(double.bind(1)))).type == "double"


@memory_only
async def test_an_output_fits_any_member_of_a_union(queue):
    @task
    async def join(parts: list[int] | list[str]) -> str:
        return "".join(parts)

    queue.register(join)

    assert (await run(queue, join.bind([echo.bind("a").output, "b"]))).result == "ab"


async def test_inputs_get_group_and_priority_unless_they_have_their_own(queue):
    """S22.9."""
    own = fetch.bind("own").options(group="other", priority=0)
    await run(
        queue, echo.bind([total.bind([fetch.bind("deep").output]).output, own.output]), group="g", priority=5
    )

    assert {
        task.payload["url"]: (task.group, task.priority) for task in await queue.get_tasks(type=fetch)
    } == {
        "deep": ("g", 5),
        "own": ("other", 0),
    }


async def test_a_failed_input_cancels_the_call_and_a_retry_repairs_it(queue):
    """S22.9."""
    broken.add("x")
    joined = await run(queue, total.bind([fetch.bind("a").output, fetch.bind("x").output]))
    assert_task(joined, "cancelled", error_type="DependencyFailedError")

    broken.clear()
    await queue.retry(joined.id, causes=True)

    assert (await queue.result(joined.id), calls) == (2, ["a", "x", "x", "total"])


async def test_a_long_chain_of_outputs_needs_no_recursion(queue):
    call = echo.bind(7)
    for _ in range(1100):
        call = echo.bind(call.output)
    await queue.pause()
    await queue.enqueue(call)

    assert (await queue.counts())[TaskStatus.WAITING] == 1100


@memory_only
@pytest.mark.parametrize(
    "data", [{"$outputs": [["a", "value"]], "value": 1}, {"$outputs": []}, [{"$output": "a"}], "$outputs"]
)
async def test_data_that_looks_like_an_output_stays_data(queue, data):
    """S22.8."""
    first = await queue.enqueue(echo.bind(data))

    assert await queue.result(first) == data
    assert (await run(queue, echo.bind([data, echo.bind(data).output]))).result == [data, data]
    assert (await run(queue, returning(lambda: data), depends_on=[first])).result == data
    assert (await run(queue, returning(lambda: [data, echo.bind(data).output]))).result == [data, data]


@pytest.mark.parametrize(
    "use",
    [
        *(bool, str, int, float, len, list, hash, abs, os.fspath, "{}".format),
        *(operator.attrgetter("words"), operator.itemgetter(0)),
        *(
            lambda x: x + 1,
            lambda x: 1 + x,
            lambda x: x == 1,
            lambda x: x < 1,
            lambda x: 1 in x,
            lambda x: sum([x]),
        ),
    ],
)
def test_an_output_is_not_a_value(use):
    """S22.8."""
    with pytest.raises(TypeError, match=r"fetch has no value yet; .* other\.bind\(call\.output\)"):
        use(fetch.bind("a").output)


@memory_only
@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda call: total.bind([call]), r"write call\.output"),
        (lambda call: total.bind([call.output, call]), r"^\$\.pages\[1\]: .*write call\.output"),
        (lambda call: total.bind([Page("a", call.output)]), "can only be an argument"),
        (lambda call: echo.bind(Pair(call.output, call.output)), "can only be an argument"),
        (lambda call: Holder(call.output), "can only be an argument"),
        (lambda call: echo.bind(call.output_or(call.output)), "can only be an argument"),
        (lambda call: total.bind([call.output_or("none")]), r"^\$\.pages\[0\]: "),
        (lambda call: total.bind([call.output, 5]), r"^\$\.pages\[1\]: "),
        (lambda call: total.bind({"a": call.output}), r"^\$\.pages: must be of type list"),
    ],
)
async def test_an_output_in_another_place_is_refused(queue, make, message):
    """S22.8."""
    queue.register(Holder)
    with pytest.raises(PayloadError, match=message):
        await queue.enqueue(make(fetch.bind("secret")))
    assert await queue.get_tasks() == []


def test_calls_and_outputs_show_no_arguments():
    """S1.8."""
    call = fetch.bind("secret").options(key="secret")
    assert "secret" not in f"{call!r} {call.output_or('secret')!r}"


@atomic_only
async def test_a_default_covers_a_failure_a_cancellation_and_an_expiry(queue, clock):
    """S22.10."""
    broken.add("x")
    late = fetch.bind("late").options(delay=HOUR, expires_in=SECOND)
    unwanted = fetch.bind("unwanted").options(delay=HOUR, group="unwanted")
    inputs = [fetch.bind("x"), late, unwanted, fetch.bind("fine")]
    task_id = await queue.enqueue(total.bind([call.output_or(Page("", 100)) for call in inputs]))
    await queue.cancel_group("unwanted")
    await advance(queue, clock, SECOND)

    assert await queue.result(task_id) == 304


@atomic_only
async def test_a_failure_is_tolerated_only_where_every_use_has_a_default(queue):
    """S22.10: also by two calls with one key."""
    broken.add("x")
    call, keyed = fetch.bind("x"), lambda: fetch.bind("x").options(key="k")

    assert_task(await run(queue, total.bind([call.output_or(None), call.output])), "cancelled")
    assert_task(await run(queue, total.bind([keyed().output_or(None), keyed().output])), "cancelled")
    assert_task(await run(queue, total.bind([keyed().output_or(None)])), "completed", result=0)
    with pytest.raises(ValueError, match="output_or"):
        await queue.enqueue(total.bind([call.output]), on_dependency_failure=RUN)


@atomic_only
@pytest.mark.parametrize("depth", [0, 1])
async def test_a_join_is_read_once_however_many_inputs_fail(make_queue, storage, depth):
    """S22.10: also if each input is a parent, which ends in a cascade."""
    reads = []

    class Counting(FlakyStorage):
        async def forward(self, name, method, /, *args, **options):
            answer = await super().forward(name, method, *args, **options)
            found = (
                answer.values()
                if isinstance(answer, dict)
                else answer
                if isinstance(answer, list)
                else [answer]
            )
            reads.extend(name for one in found if getattr(one, "type", None) == "total")
            return answer

    queue = make_queue(storage=Counting(storage), tasks=ALL)
    urls = [f"{n:02}" for n in range(30)]
    broken.update(urls[::2])
    inputs = [
        returning(lambda url=url: fetch.bind(url).output, url) if depth else fetch.bind(url) for url in urls
    ]
    await queue.enqueue(total.bind([call.output_or(None) for call in inputs]))
    await queue.start()
    await queue.drain()

    assert len(reads) <= 2
    assert_task((await queue.get_tasks(type=total))[0], "completed", result=30)


@pytest.mark.parametrize("storage", ["thirteen"], indirect=True)
async def test_a_storage_without_the_capability_refuses_what_it_cannot_keep(queue):
    """S22.9, S22.10, S23.1."""
    with pytest.raises(NotImplementedError, match=r"Capability\.CHILDREN"):
        await queue.enqueue(total.bind([fetch.bind("a").output_or(None)]))
    assert_task(
        await run(queue, returning(lambda: fetch.bind("a").output)),
        "failed",
        error_type="NotImplementedError",
    )
    assert await queue.get_tasks(type=fetch) == []


async def test_a_deduplicated_output_is_that_of_the_holder(queue):
    """S2.3, S2.10: a call of another function has its own output."""
    await queue.pause()
    await queue.enqueue(fetch.bind("first"), deduplication_key="k")
    task_id = await queue.enqueue(total.bind([fetch.bind("x").options(deduplication_key="k").output]))
    other = await queue.enqueue(echo.bind(echo.bind(1).options(deduplication_key="k").output))
    with pytest.raises(DependencyCycleError):
        await queue.enqueue(echo.bind(echo.bind(1).options(key="j").output), key="j")
    await queue.resume()

    assert (await queue.result(task_id), len(await queue.get_tasks())) == (5, 4)
    assert await queue.result(other) == 1


@memory_only
async def test_outputs_are_filled_in_before_a_migration(make_queue):
    """S16.2."""

    @task(
        type="total",
        version=2,
        migrate=lambda payload, _: {"sizes": [page["words"] for page in payload["pages"]]},
    )
    def total_of(sizes: list[int]) -> int:
        return sum(sizes)

    task_id = await make_queue(tasks=ALL).enqueue(total.bind([fetch.bind("abc").output]))
    async with make_queue(tasks=[fetch, total_of]) as queue:
        assert await queue.result(task_id) == 3


@memory_only
async def test_a_migration_does_not_see_the_result_of_its_own_task(make_queue):
    """S16.2: neither a result of the earlier version nor a new one."""
    seen = []

    @task(type="count")
    async def before(text: str) -> dict[str, int]:
        return {"old": len(text)}

    @task(type="count", version=2, migrate=lambda payload, _: seen.append(dict(payload)) or payload)
    async def after(text: str) -> dict[str, int]:
        return {"new": len(text)}

    async with make_queue(tasks=[before]) as queue:
        await queue.wait(done := await queue.enqueue(before.bind("a")))
    pending = await make_queue(tasks=[before]).enqueue(before.bind("bc"))

    async with make_queue(tasks=[after]) as queue:
        assert [await queue.result(one) for one in (done, pending)] == [{"old": 1}, {"new": 2}]
    assert seen == [{"text": "bc"}]


@memory_only
async def test_a_failed_read_of_the_outputs_costs_no_attempt(make_queue, flaky, clock):
    """S10.1."""
    queue = make_queue(storage=flaky, tasks=ALL)
    task_id = await queue.enqueue(total.bind([fetch.bind("abc").output]))
    await queue.hold(task_id)
    await queue.start()
    await queue.drain()
    await queue.pause()
    await queue.release(task_id)
    flaky.fail("get_many")
    with queue.subscribe(QueueStorageFailure) as failures:
        await queue.resume()
        await anext(failures)
    clock.advance(SECOND)

    assert_task(await queue.wait(task_id), "completed", attempts=1, result=3)


async def test_an_output_that_is_needed_cannot_be_deleted(queue):
    """S23.9: once the task that takes it has failed it can, and a retry is refused."""
    task_id = await queue.enqueue(fetch.bind(echo.bind("x").output).options(delay=HOUR))
    await queue.drain()
    [source] = await queue.get_tasks(type=echo)

    assert await queue.purge() == 0
    with pytest.raises(TaskStateError, match="needs its output"):
        await queue.delete(source.id)
    await queue.cancel(task_id)
    await queue.retry(task_id)
    broken.add("x")
    assert_task(await queue.wait(task_id), "failed")
    await queue.delete(source.id)
    for causes in False, True:
        with pytest.raises(TaskStateError, match="deleted, so enqueue it again"):
            await queue.retry(task_id, causes=causes)
