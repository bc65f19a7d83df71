"""NaN, the infinities and naive datetimes in each place that a value passes."""

import json
import math
from dataclasses import dataclass
from datetime import date, datetime

import attrs
import pytest

from durable_queue import PayloadError, StoredTask, TaskContext, TaskFailedError, task
from durable_queue.serialization import PayloadCodec, make_converter
from durable_queue.testing import run_until_idle
from tests.core.engine.common import atomic_only, memory_only
from tests.helpers.support import Anything

NAIVE = datetime.fromisoformat("2030-01-02T03:04")
LOOKALIKES = ["NaN", '{"$float": "NaN"}', {"$float": "NaN"}, {"$$float": "Infinity"}]
MIXED = {"floats": [math.nan, math.inf, -math.inf, {"$float": math.nan}], "others": LOOKALIKES}


@task
async def echo(value):
    return value


@task
async def relay(value):
    return [value, echo.bind(echo.bind(value).output).output]


@dataclass
class Person:
    name: str
    age: float


@task
async def ask(text: str) -> str:
    return text


async def result_of(queue, call, *functions):
    for function in functions:
        queue.register(function, replace=True)
    task_id = await queue.enqueue(call)
    await run_until_idle(queue)
    return await queue.result(task_id, timeout=0)


@atomic_only
async def test_floats_stay_floats_and_texts_stay_texts(queue, caplog):
    """S2.2, S5.1: in arguments, outputs and the result of a parent; and the records are valid JSON."""
    assert repr(await result_of(queue, relay.bind(MIXED), relay, echo)) == repr([MIXED, MIXED])

    for record in await queue.get_tasks():
        for text in (record.payload_text, record.result_text):
            json.loads(text, parse_constant=pytest.fail)
        again = StoredTask.from_json(json.loads(json.dumps(record.to_json(), allow_nan=False)))
        assert (again.payload_text, again.result_text) == (record.payload_text, record.result_text)
        # So a storage that drops facts loses none of these values.
        assert {record.payload_facts, record.result_facts} <= {None, '{"asIs":[]}'}
    assert not caplog.text


@atomic_only
async def test_a_step_and_a_hand_off_keep_them(queue):
    """S9.1, S20.1."""
    seen = []

    @task
    async def outside():
        context = TaskContext.current()
        seen.append(await context.step("read", lambda: MIXED))
        context.hand_off("reference")

    queue.register(outside)
    task_id = await queue.enqueue(outside.bind())
    await run_until_idle(queue)
    await queue.complete_hand_off(task_id, reference="reference", result=MIXED)

    assert repr(seen) == repr([await queue.result(task_id, timeout=0)]) == repr([MIXED])


@memory_only
async def test_a_migration_sees_them_as_floats(make_queue):
    """S16.2."""
    old = make_queue()
    old.register(echo)
    task_id = await old.enqueue(echo.bind(math.inf))
    await old.close()
    new = make_queue()
    new.register(echo, version=2, migrate=lambda payload, _: {"value": -payload["value"]})
    await new.start()

    assert await new.result(task_id) == -math.inf


@memory_only
async def test_the_cache_takes_nan_for_the_same_argument(queue):
    """S29.1: also as an output, but not for the text."""

    @task(cache="arguments")
    async def shown(value):
        return [value]

    for function in (shown, echo):
        queue.register(function, replace=True)
    skipped = []
    for value in (float("nan"), float("nan"), echo.bind(math.nan).output, "NaN"):
        task_id = await queue.enqueue(shown.bind(value))
        skipped.append((repr(await queue.result(task_id)), (await queue.get_task(task_id)).skipped))

    assert skipped == [("[nan]", False), ("[nan]", True), ("[nan]", True), ("['NaN']", False)]


def codec_of(annotation):
    return PayloadCodec(make_converter(), attrs.make_class("Holder", {"value": attrs.field(type=annotation)}))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (float | None, float("nan")),
        (list[float | str], [float("nan"), "NaN", math.inf, "Infinity"]),
        (Person, Person("x", float("nan"))),
        (dict[tuple[str, float], int], {("a", float("nan")): 1, ("a", math.inf): 2}),
        (frozenset[float], frozenset([float("nan")])),
        (list[date | datetime], [NAIVE.date(), NAIVE, NAIVE.replace(hour=0, minute=0)]),
        (dict[datetime, int], {NAIVE: 1}),
    ],
    ids=str,
)
def test_a_declared_value_comes_back(annotation, value):
    """S2.2."""
    codec = codec_of(annotation)

    assert repr(codec.decode(codec.encode(codec.task_class(value))).value) == repr(value)


def test_a_set_with_nan_has_one_text():
    """S2.2: the hash of NaN, and so its place in a set, depends on its address."""
    codec, nans = codec_of(set[float]), [float("nan") for _ in range(50)]

    assert len({codec.encode(codec.task_class({3.0, 1.0, nan, 6.0})) for nan in nans}) == 1
    with pytest.raises(PayloadError, match="has several NaN"):
        codec.encode(codec.task_class(set(nans)))


def test_a_task_class_may_have_them_without_a_type():
    """S2.2."""
    codec = PayloadCodec(make_converter(), Anything)

    assert repr(codec.decode(codec.encode(Anything(MIXED))).value) == repr(MIXED)


@dataclass
class Swapped:
    age: float
    name: str


@memory_only
async def test_the_cache_tells_outputs_of_two_classes_apart(queue):
    """S22.13, S29.1: both outputs have the same stored text."""

    @task
    async def person() -> Person:
        return Person("x", 3.0)

    @task
    async def swapped() -> Swapped:
        return Swapped(3.0, "x")

    @task(cache=True)
    async def header(rows: list) -> str:
        return ",".join(vars(rows[0]))

    first = await result_of(queue, header.bind([person.bind().output]), header, person, swapped)
    second = await queue.result(await queue.enqueue(header.bind([swapped.bind().output])))

    assert (first, second) == ("name,age", "age,name")


def side_by_side(texts):
    return [ask.bind(text).output for text in texts]


def as_inputs(texts):
    return echo.bind(
        {str(index): echo.bind(one).output for index, one in enumerate(side_by_side(texts))}
    ).output


def in_a_chain(texts):
    last = ask.bind(texts[1]).output
    for _ in texts[2:]:
        last = ask.bind(last).output
    return [ask.bind(texts[0]).output, last]


def spawned(texts):
    for text in texts:
        echo_call, ask_call = echo.bind(text), ask.bind(text)
        TaskContext.current().spawn(echo_call)
        TaskContext.current().spawn(ask_call)


@memory_only
@pytest.mark.parametrize("body", [side_by_side, as_inputs, in_a_chain, spawned])
async def test_a_refused_argument_says_which_call_of_the_parent_it_was(queue, body):
    """S2.2."""

    @task
    async def parent():
        return body(["a", math.nan, "c", "d", "e"])

    with pytest.raises(TaskFailedError) as caught:
        await result_of(queue, parent.bind(), parent, ask, echo)

    assert caught.value.task.last_failure.error.endswith("(in call 2 of 'ask')")
