"""Decorated functions and methods as programs of 0.3.0 and of 0.4.0 have written them."""
# ruff: noqa: PLW0108 - the names of their parameters are what matters

import functools
from dataclasses import dataclass
from datetime import date

import attrs
import pytest

from durable_queue import (
    DurableQueue,
    MemoryQueueStorage,
    PayloadError,
    TaskStatus,
    UnknownTaskTypeError,
    task,
)

DAY = date(2030, 1, 2)


def locate(bucket: str, path: str = "index.html", day: date | None = None) -> str:
    return repr((bucket, path, day))


def decorated(wrapper, function=locate, **options):
    return task(functools.wraps(function)(wrapper), **options)


def passing_on(**options):
    return decorated(lambda path, *args, **kwargs: locate(path, *args, **kwargs), **options)


@task
def name() -> str:
    return "a.jpg"


async def outcome(function, call, edit=None):
    """Return the final record of a call; `edit` changes what is stored before it runs."""
    storage = MemoryQueueStorage()
    queue = DurableQueue(storage, tasks=[function, name])
    task_id = await queue.enqueue(call)
    if edit:
        await storage.update(attrs.evolve(await storage.get(task_id), **edit))
    async with queue:
        return await queue.wait(task_id)


async def outcome_of_0_3_0(function, *args, **kwargs):
    """That release has stored the arguments under the function's own names, and no form."""
    storage, bare = MemoryQueueStorage(), task(locate)
    task_id = await DurableQueue(storage, tasks=[bare, name]).enqueue(bare.bind(*args, **kwargs))
    await storage.update(attrs.evolve(await storage.get(task_id), call_form=None))
    async with DurableQueue(storage, tasks=[function, name]) as queue:
        return await queue.wait(task_id)


FORWARDED = [
    (lambda path, *args: locate(path, *args), ("photos",), {}),
    (lambda path, *args: locate(path, *args), ("photos", "a.jpg", DAY), {}),
    (lambda path, *args, **kwargs: locate(path, *args, **kwargs), ("photos", "a.jpg"), {"day": DAY}),
    (lambda bucket, day, *args: locate(bucket, day, *args), ("photos", "a.jpg", DAY), {}),
    (lambda path, name="other.html": locate(path, name), ("photos",), {}),
    (lambda path, name: locate(path, name), ("photos", "a.jpg"), {}),
]


@pytest.mark.parametrize(("wrapper", "args", "kwargs"), FORWARDED)
async def test_a_wrapper_may_pass_its_arguments_on_under_other_names(wrapper, args, kwargs, caplog):
    """S22.14: for a new call, and for one that 0.3.0 has stored."""
    function, plain = decorated(wrapper), wrapper(*args, **kwargs)

    assert (await outcome(function, function.bind(*args, **kwargs))).result == plain
    assert (await outcome_of_0_3_0(function, *args, **kwargs)).result == plain
    assert caplog.text == ""


async def test_such_a_call_may_take_an_output():
    """S22.14."""
    function, plain = passing_on(), locate("photos", "a.jpg", DAY)

    assert (await outcome(function, function.bind("photos", name.bind().output, DAY))).result == plain
    assert (await outcome_of_0_3_0(function, "photos", name.bind().output, DAY)).result == plain


async def test_a_record_of_0_3_0_is_migrated_before_its_names_are_judged():
    """S22.14, S16.2."""
    function = passing_on(version=2, migrate=lambda payload, _: {**payload, "day": "2030-01-02"})

    assert (await outcome_of_0_3_0(function, "photos", "a.jpg")).result == locate("photos", "a.jpg", DAY)


@pytest.mark.parametrize("edit", [None, {"call_form": None}], ids=["form kept", "form dropped"])
async def test_a_call_that_fits_the_wrapper_is_stored_and_read_as_in_0_4_0(edit):
    """S22.14."""
    function = decorated(lambda path, *args: locate("supplied", path, *args))

    record = await outcome(function, function.bind("a.jpg", DAY), edit)

    assert record.payload == {"day": "2030-01-02", "path": "a.jpg"}
    assert record.result == locate("supplied", "a.jpg", DAY)


def test_a_call_that_the_wrapper_cannot_take_is_refused_although_it_fits_the_function():
    """S22.14."""
    with pytest.raises(TypeError, match="too many positional arguments"):
        decorated(lambda path: locate("supplied", path)).bind("photos", "a.jpg")


async def test_a_record_that_could_mean_two_calls_fails():
    """S22.14: 0.3.0 has stored the same text for ("photos", "a.jpg") and for (bucket="photos", path="a.jpg")."""
    function = decorated(lambda path, bucket, day=None: locate(bucket, path, day))

    record = await outcome_of_0_3_0(function, "photos", "a.jpg")

    assert record.status is TaskStatus.FAILED
    assert "give the wrapper the order of the function" in record.last_failure.error


async def test_limit_by_may_name_a_parameter_that_the_wrapper_has_renamed(caplog):
    """S22.14."""
    function = passing_on(max_concurrent=1, limit_by=lambda bucket: bucket)
    queue = DurableQueue(MemoryQueueStorage(), tasks=[function])

    calls = [function.bind("photos"), function.bind("photos", "a.jpg", DAY), function.bind("films")]
    first, second, third = [(await queue.get_task(one)).limit_key for one in await queue.enqueue_all(calls)]

    assert first == second != third
    assert caplog.text == ""


async def test_a_value_that_does_not_fit_the_namesake_of_a_wrappers_parameter_goes_by_its_position():
    """S22.14."""

    def stamp(day: date, path: str = "index.html", *more: str) -> str:
        return repr((day, path, more))

    function = decorated(lambda path, *args: stamp(path, *args), stamp)

    assert (await outcome(function, function.bind(DAY))).result == stamp(DAY)
    assert (await outcome(function, function.bind(DAY, name.bind().output))).result == stamp(DAY, "a.jpg")


async def test_a_value_that_fits_no_reading_is_refused():
    """S22.14."""
    function = passing_on()

    with pytest.raises(PayloadError, match=r"\$\.path"):
        await outcome(function, function.bind(DAY))


@dataclass
class Shop:
    rate: int

    @task
    def price(self: "Shop", pieces: int = 1) -> int:
        return self.rate * pieces


async def test_the_method_of_an_instance_may_be_bound_with_an_instance_to_store():
    """S22.15."""
    shop = Shop(3)

    assert (await outcome(Shop.price, shop.price.bind(shop, 2))).result == 6
    assert (await outcome(Shop.price, shop.price.bind(self=Shop(4), pieces=2))).result == 8
    with pytest.raises(TypeError, match="too many positional arguments"):
        shop.price.bind(1, 2)
    with pytest.raises(UnknownTaskTypeError, match=r"Shop\.price\.bind\(instance, \.\.\.\)"):
        await outcome(Shop.price, shop.price.bind(shop))
