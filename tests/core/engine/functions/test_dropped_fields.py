"""The code has changed, and a stored argument or field has no place in it any more."""

from dataclasses import dataclass, field
from datetime import date
from typing import Any, NotRequired, TypedDict

import pytest
from cattrs.strategies import configure_tagged_union

from durable_queue import PayloadError, TaskContext, TaskFailedError, task
from durable_queue.serialization import make_converter
from tests.core.engine.common import HOUR, atomic_only, memory_only
from tests.core.engine.functions.samples import calls, making, reading

WAY_OUT = r"so the task was not started; increase version=, give a migrate= .* and retry the task"
DAY = date(2030, 1, 2)


@dataclass
class Cleaning:
    folder: str
    dry_run: bool = False


@dataclass
class Renamed:
    folder: str
    simulate: bool = False


@dataclass
class Removed:
    folder: str


@dataclass
class Added:
    folder: str
    dry_run: bool = False
    depth: int = 1


@dataclass
class Derived:
    folder: str
    dry_run: bool = field(init=False, default=True)


@dataclass
class Coupon:
    code: str


class Keys(TypedDict):
    folder: str
    dry_run: bool


class RenamedKeys(TypedDict):
    folder: str
    simulate: NotRequired[bool]


DRY = Cleaning("photos", dry_run=True)
STORED = {"folder": "photos", "dry_run": True}


def rename(stored, _version=None):
    stored["simulate"] = stored.pop("dry_run")
    return stored


@task(type="clean")
async def clean(folder: str, dry_run: bool = False, since: object = None) -> None: ...


async def renamed(folder: str, simulate: bool = False, since: object = None) -> tuple:
    calls.append(folder)
    return folder, simulate, since


async def removed(folder: str, since: object = None) -> tuple:
    calls.append(folder)
    return folder, since


@atomic_only
@pytest.mark.parametrize("takes_output", [False, True], ids=["plain", "with an output"])
@pytest.mark.parametrize(
    ("after", "migrate", "result"),
    [(renamed, rename, ("photos", True, DAY)), (removed, lambda stored, _: stored, ("photos", DAY))],
    ids=["renamed", "removed"],
)
async def test_an_argument_without_a_parameter_fails_the_task_until_it_is_migrated(
    make_queue, after, migrate, result, takes_output
):
    """S22.2: retries and a new version alone do not help. What `migrate` leaves behind is ignored."""
    day = making(date, DAY)
    call = clean.bind("photos", dry_run=True, since=day.bind().output if takes_output else DAY)
    old = make_queue(tasks=[clean, day])
    stored = await old.get_task(task_id := await old.enqueue(call))

    for options in {"retries": 3}, {"version": 2}:
        async with make_queue(tasks=[task(after, type="clean", **options), day]) as queue:
            if "version" in options:
                await queue.retry(task_id)
            with pytest.raises(
                TaskFailedError, match=rf"\$\.dry_run: .*no such parameter, {WAY_OUT}"
            ) as caught:
                await queue.result(task_id)
        assert (caught.value.task.payload_text, calls) == (stored.payload_text, [])

    async with make_queue(tasks=[task(after, type="clean", version=2, migrate=migrate), day]) as queue:
        assert await queue.result(await queue.retry(task_id)) == result


@memory_only
@pytest.mark.parametrize(
    ("after", "migrate", "result"),
    [(Renamed, rename, Renamed("photos", True)), (Removed, lambda stored, _: stored, Removed("photos"))],
    ids=["renamed", "removed"],
)
async def test_a_field_that_a_task_class_lacks_fails_the_task_until_it_is_migrated(
    make_queue, after, migrate, result
):
    """S16.2."""
    old, new, mended = make_queue(), make_queue(), make_queue()
    old.register(Cleaning, type="clean")
    new.register(after, lambda job, _: calls.append(job), type="clean")
    mended.register(after, lambda job, _: calls.append(job), type="clean", version=2, migrate=migrate)
    task_id = await old.enqueue(DRY)

    async with new:
        with pytest.raises(TaskFailedError, match=rf"\$\.dry_run: .*no such field, {WAY_OUT}") as caught:
            await new.result(task_id)
    assert (caught.value.task.payload, calls) == (STORED, [])

    async with mended:
        await mended.result(await mended.retry(task_id))
    assert calls == [result]


@memory_only
@pytest.mark.parametrize("takes_output", [False, True], ids=["plain", "beside an output"])
@pytest.mark.parametrize(
    ("before", "value", "after", "result"),
    [
        (Cleaning, DRY, Renamed, Renamed("photos", True)),
        (Cleaning, DRY, Removed, Removed("photos")),
        (Cleaning, DRY, Coupon | Renamed, Renamed("photos", True)),
        (Keys, STORED, RenamedKeys, {"folder": "photos", "simulate": True}),
    ],
    ids=["renamed", "removed", "in a union", "TypedDict"],
)
async def test_a_nested_field_that_its_class_lacks_fails_the_task_until_it_is_migrated(
    make_queue, before, value, after, result, takes_output
):
    """S22.2."""

    def migrate(stored, _version):
        rename(stored["value"][0])
        return stored

    day, old = making(date, DAY), reading(tuple[before, object])
    call = old.bind((value, day.bind().output if takes_output else DAY))
    task_id = await make_queue(tasks=[old, day]).enqueue(call)

    async with make_queue(tasks=[reading(tuple[after, object]), day]) as queue:
        with pytest.raises(TaskFailedError, match=rf"\$\.value\[0\]\.dry_run: .*no such field, {WAY_OUT}"):
            await queue.result(task_id)
    assert calls == []

    async with make_queue(tasks=[reading(tuple[after, object], version=2, migrate=migrate), day]) as queue:
        assert await queue.result(await queue.retry(task_id)) == repr((result, DAY))


@memory_only
@pytest.mark.parametrize("arrives", [Added("photos", True), Derived("photos")], ids=["added", "derived"])
async def test_an_argument_whose_stored_fields_are_all_declared_needs_no_migration(make_queue, arrives):
    """S22.2."""
    old = reading(Cleaning)
    task_id = await make_queue(tasks=[old]).enqueue(old.bind(DRY))

    async with make_queue(tasks=[reading(type(arrives))]) as queue:
        assert await queue.result(task_id) == repr(arrives)


def cleaning(kind, **options):
    """Return a function that returns an instance of a class for the folder "again", or `DRY`."""

    def run():
        calls.append(kind)
        return DRY if kind is Cleaning else kind("again")

    return making(kind, run, **options)


CHANGED_RESULTS = pytest.mark.parametrize(
    ("after", "kept"),
    [(Renamed, None), (Removed, Removed("photos")), (Added, Added("photos", True))],
    ids=["renamed", "removed", "added"],
)


@memory_only
@CHANGED_RESULTS
async def test_a_cached_result_is_a_miss_only_after_a_rename(result_of, after, kept):
    """S29.1: a hit would have the default in place of the stored value."""
    await result_of(cleaning(Cleaning, cache="arguments").bind())

    assert await result_of(cleaning(after, cache="arguments").bind()) == (kept or after("again"))
    assert calls == ([Cleaning] if kept else [Cleaning, after])


@memory_only
@CHANGED_RESULTS
async def test_cache_by_fails_after_a_rename_and_never_calls_again(result_of, after, kept):
    """S29.13."""
    await result_of(cleaning(Cleaning, cache_by=lambda: "once").bind())
    call = cleaning(after, cache_by=lambda: "once").bind()

    if kept:
        assert await result_of(call) == kept
    else:
        with pytest.raises(
            TaskFailedError, match="has completed before, and its stored result cannot be read"
        ):
            await result_of(call)
    assert calls == [Cleaning]


@memory_only
@CHANGED_RESULTS
@pytest.mark.parametrize("is_declared", [True, False], ids=["declared", "undeclared"])
async def test_a_stored_output_fails_its_reader_only_after_a_rename(make_queue, after, kept, is_declared):
    """S22.9: and `result` refuses it."""
    make, read = cleaning(Cleaning), reading(Cleaning if is_declared else Any)
    async with make_queue(tasks=[make, read]) as queue:
        maker = await queue.wait(await queue.enqueue(make.bind(), key="once"))
        reader = await queue.enqueue(read.bind(make.bind().options(key="once").output), delay=HOUR)

    async with make_queue(tasks=[cleaning(after), reading(after if is_declared else Any)]) as queue:
        await queue.reschedule(reader, delay=0)
        if kept:
            assert (await queue.result(maker.id), await queue.result(reader)) == (kept, repr(kept))
        else:
            with pytest.raises(PayloadError, match=r"\$\.dry_run: is stored, but Renamed has no such field"):
                await queue.result(maker.id)
            with pytest.raises(
                TaskFailedError, match=r"\$\.value\.dry_run: is stored, but Renamed has no such"
            ):
                await queue.result(reader)


@memory_only
@CHANGED_RESULTS
async def test_a_stored_step_fails_its_task_only_after_a_rename(make_queue, monkeypatch, after, kept):
    """S20.1: the step is not run again."""
    seen = []

    @task
    async def work():
        seen.append(await TaskContext.current().step("plan", lambda: calls.append("plan") or DRY))
        if len(seen) == 1:
            raise OSError

    async with make_queue(tasks=[work]) as queue:
        await queue.wait(task_id := await queue.enqueue(work.bind()))
        monkeypatch.setitem(globals(), "Cleaning", after)
        record = await queue.wait(await queue.retry(task_id))

    assert (seen, calls) == ([DRY, kept] if kept else [DRY], ["plan"])
    assert kept or "dry_run: is stored, but Renamed has no such field" in record.last_failure.error


def with_tags(kind):
    """Return a converter whose hooks add a key to the members of a union, and to `Keys`."""
    converter = make_converter()
    configure_tagged_union(kind | Coupon, converter, tag_generator=lambda member: str(member is Coupon))
    converter.register_unstructure_hook_func(lambda each: each is Keys, lambda keys: keys | {"format": 2})
    return converter


@memory_only
@pytest.mark.parametrize(
    ("declared", "value"), [(Cleaning | Coupon, DRY), (Keys, STORED)], ids=["tag", "key"]
)
async def test_a_key_that_a_hook_adds_is_no_lost_field(result_of, declared, value):
    assert await result_of(reading(declared).bind(value), converter=with_tags(Cleaning)) == repr(value)


@memory_only
async def test_a_rename_is_noticed_beside_a_key_that_a_hook_adds(make_queue):
    old = reading(Cleaning | Coupon)
    task_id = await make_queue(tasks=[old], converter=with_tags(Cleaning)).enqueue(old.bind(DRY))

    async with make_queue(tasks=[reading(Renamed | Coupon)], converter=with_tags(Renamed)) as queue:
        with pytest.raises(
            TaskFailedError, match=r"\$\.value\.dry_run: is stored, but Renamed has no such field"
        ):
            await queue.result(task_id)
