"""A call of a function with `cache_by` is skipped if a call with the same value has completed."""

import asyncio
import functools
import math
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime
from enum import Enum, IntEnum
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from durable_queue import RateLimit, TaskContext, TaskStatus, task
from durable_queue._cache.calls import BY_VALUE
from durable_queue._cache.entries import Result, results_in, text_of
from durable_queue._core.engine.handlers.context import backend_of
from durable_queue.storage import CacheEntry, SaveEntry
from durable_queue.testing import run_until_idle
from tests.core.engine.common import HOUR, assert_task, atomic_only, leave_running, tries
from tests.core.engine.effects import effects_of
from tests.core.engine.functions.samples import calls, making, reading
from tests.encryption.support import both, old
from tests.helpers.support import ThirteenMethodStorage, Work
from tests.helpers.waiting import eventually

pytestmark = atomic_only


@dataclass
class Row:
    address: str
    name: str = ""


@dataclass
class Order:
    amount: float


@dataclass
class Refund(Order):
    pass


@dataclass
class Letter:
    about: Order


class Size(Enum):
    SMALL = 1


class Speed(Enum):
    SLOW = 1


class Level(IntEnum):
    LOW = 1


def by_itself(declared, **options):
    return reading(declared, **{"cache_by": lambda value: ("key", value)} | options)


def sender(body=None, **options):
    """Return a function of the type `send`, which notes its call and then returns what `body` gives."""

    @task(type="send", **{"cache_by": lambda address: address} | options)
    async def send(address: str, host: str = "old") -> str | None:
        calls.append(address)
        return host if body is None else await body(TaskContext.current())

    return send


@task
async def same(text: str) -> str:
    return text


@pytest.fixture
def start(make_queue):
    async def start(function, *made, **options):
        """Run some calls in a new queue, and return their records."""
        async with make_queue(tasks=[function, same], **options) as queue:
            ids = await queue.enqueue_all(made)
            await run_until_idle(queue)
            return [await queue.get_task(one) for one in ids]

    return start


async def test_only_the_value_and_the_version_count(start, tmp_path, monkeypatch, caplog):
    """S29.21: the second function has other code, parameters and defaults, and a file that changes."""
    send = sender()
    await start(send, send.bind("ada"), send.bind("bob"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "page.html").write_text("")

    def edited(**options):
        @task(type="send", cache_by=lambda row: row.address, **options)
        def mail(row: Row, page: Path = Path("page.html"), folder: Path = tmp_path) -> str:
            calls.append(row.name)
            page.write_text("page.html")
            return "new"

        return mail

    mail, second = edited(), edited(version=2)
    found = await start(
        mail, mail.bind(Row("ada", "Ada")), mail.bind(Row("eve", "Eve")), mail.bind(Row("bob"))
    )
    await start(second, second.bind(Row("ada", "again")))
    await start(mail, mail.bind(Row("ada")), mail.bind(Row("eve")))

    assert [(one.result, one.skipped) for one in found] == [("old", True), ("new", False), ("old", True)]
    assert calls == ["ada", "bob", "Eve", "again"]
    assert caplog.messages == []


async def test_it_gets_outputs_and_defaults(start):
    """S29.21."""
    send = sender(cache_by=lambda host, address: (address, host))

    await start(send, send.bind(same.bind("ada").output), send.bind("bob", "other"))
    await start(send, send.bind("ada", host="old"), send.bind("bob"))

    assert sorted(calls) == ["ada", "bob", "bob"]


@pytest.mark.parametrize(
    ("declared", "one", "other"),
    [(Order, Order(3), Order(3.0)), (int, 1, Level.LOW), (Any, [1], (1.0,))],
    ids=str,
)
async def test_values_with_the_same_data_are_one_call(start, declared, one, other):
    """S29.21."""
    send = by_itself(declared)

    records = await start(send, send.bind(one)) + await start(send, send.bind(other))

    assert [(each.result, each.skipped) for each in records] == [(repr(one), False), (repr(one), True)]


@pytest.mark.parametrize("is_output", [False, True], ids=["argument", "output"])
@pytest.mark.parametrize(
    ("declared", "one", "other"),
    [
        (Order, Order(3), Refund(3)),
        (Any, {"of": [Order(3)]}, {"of": [Refund(3)]}),
        (Letter, Letter(Order(3)), Letter(Refund(3))),
        (Size | Speed, Size.SMALL, Speed.SLOW),
    ],
    ids=["subclass", "no annotation", "field", "enums"],
)
async def test_classes_with_the_same_data_are_two_calls(make_queue, declared, one, other, is_output):
    """S29.21."""
    send, makers = by_itself(declared), [making(declared, one, "one"), making(declared, other, "other")]
    arguments = [make.bind().output for make in makers] if is_output else [one, other]

    async with make_queue(tasks=[send, *makers]) as queue:
        results = [await queue.result(await queue.enqueue(send.bind(each))) for each in [*arguments, other]]

    assert (results, calls.count("read")) == ([repr(one), repr(other), repr(other)], 2)


@pytest.mark.parametrize("first", [Any, list[Letter]], ids=["annotated later", "renamed"])
async def test_declaring_a_class_or_renaming_a_declared_one_repeats_no_call(start, first):
    """S29.21."""
    bill = make_dataclass("Bill", [("amount", float)])
    note = make_dataclass("Note", [("about", bill)])
    value = Letter(Order(3)) if first is Any else note(bill(3))
    before, after = by_itself(first), by_itself(list[type(value)])

    await start(before, before.bind([Letter(Order(3))]))
    [record] = await start(after, after.bind([value]))

    assert (record.skipped, calls) == (True, ["read"])


async def test_calls_with_one_value_take_turns_whatever_their_other_arguments_are(make_queue):
    """S29.21: release 0.9.0 would have read only one of these amounts otherwise."""

    @task(cache_by=lambda address: address)
    async def pay(address: str, amount: float) -> None:
        calls.append(address)
        await asyncio.sleep(0)

    async with make_queue(tasks=[pay], max_concurrent_tasks=2) as queue:
        await queue.enqueue_all([pay.bind("ada", 10), pay.bind("ada", 10.5)])
        await run_until_idle(queue)

    assert calls == ["ada"]


async def test_a_date_stands_for_no_call_that_has_it_only_in_utc(start):
    """S29.21: in release 0.9.0 it did."""
    send = by_itself(datetime, cache_by=lambda value: value.date())
    evening = datetime(2030, 1, 1, 20, tzinfo=ZoneInfo("America/New_York"))

    await start(send, send.bind(datetime(2030, 1, 2, tzinfo=UTC)))
    await start(send, send.bind(evening))

    assert calls == ["read", "read"]


async def test_none_means_that_the_call_is_not_cached(start, caplog):
    """S29.21."""
    send = sender(cache_by=lambda address: None if address == "test" else address)

    await start(send, *(send.bind(one) for one in ["test", "", "test", ""]))

    assert (calls, caplog.messages) == (["test", "", "test"], [])


@pytest.mark.parametrize(
    ("cache_by", "error"),
    [
        (lambda address: address.missing, "cache_by of 'send' raised AttributeError"),
        (lambda address: object(), "cache_by of 'send' returned a value that cannot be stored"),
    ],
)
async def test_a_task_without_a_value_fails_before_it_is_called(start, cache_by, error):
    """S29.21."""
    send = sender(cache_by=cache_by, retry_policy=tries(3))

    [failed] = await start(send, send.bind("ada"))

    assert_task(failed, "failed", attempts=1)
    assert error in failed.last_failure.error
    assert calls == []


@pytest.mark.parametrize("has_cache_by", [True, False])
@pytest.mark.parametrize("value", [250, object()], ids=["wrong type", "not storable"])
async def test_only_cache_by_says_that_an_unstored_result_means_a_repeat(start, value, has_cache_by):
    """S29.22."""

    async def answer(_context):
        return value

    send = sender(answer) if has_cache_by else sender(answer, cache_by=None)

    [failed] = await start(send, send.bind("ada"))

    assert ("another run would repeat its effect" in failed.last_failure.error) == has_cache_by


async def test_equal_calls_run_once(start):
    """S29.13, S29.21."""

    async def take_turns(context):
        for _ in range(20):
            await asyncio.sleep(0)

    send = sender(take_turns)

    found = await start(send, *(send.bind("ada", str(n)) for n in range(3)), max_concurrent_tasks=3)

    assert ([one.skipped for one in found], calls) == ([False, True, True], ["ada"])


async def test_hits_do_not_wait_for_a_rate_limit(start):
    """S29.1."""
    send, limited = sender(), sender(rate_limit=RateLimit(1, per=HOUR))
    await start(send, send.bind("bob"), send.bind("eve"))

    found = await start(limited, *map(limited.bind, ["ada", "bob", "eve", "joe"]))

    assert [one.status.value for one in found] == ["completed"] * 3 + ["pending"]


# How a call may complete


async def after_a_step(context):
    await context.step("mail", asyncio.sleep, 0)
    if context.attempt == 1:
        raise ConnectionError
    return "sent"


async def after_a_request(context):
    await eventually(lambda: backend_of(context).is_cancel_requested)
    return "sent"


async def hand_off(context):
    context.hand_off("job")


@pytest.mark.parametrize("how", ["step", "cancel", "hand-off"])
async def test_every_call_that_completes_is_remembered(make_queue, start, how):
    """S29.22."""
    body = {"step": after_a_step, "cancel": after_a_request, "hand-off": hand_off}[how]
    send = sender(body, retry_policy=tries(2))
    async with make_queue(tasks=[send, same]) as queue:
        task_id = await queue.enqueue(send.bind(same.bind("ada").output))
        await eventually(lambda: calls)
        if how == "cancel":
            await queue.cancel(task_id, force=False)
        elif how == "hand-off":
            await run_until_idle(queue)
            await queue.complete_hand_off(task_id, reference="job", result="sent")
        assert await queue.result(task_id) == "sent"

    [again] = await start(send, send.bind("ada"))

    assert_task(again, "completed", skipped=True, result="sent")


@pytest.mark.parametrize("has_crashed", [False, True])
async def test_a_call_that_its_marker_completes_is_remembered(make_queue, start, storage, has_crashed):
    """S17.2, S29.22."""

    async def mark_and_fail(context):
        with effects_of(storage) as effects:
            effects.done(context, "sent")
        raise ConnectionError

    send = sender(mark_and_fail, retry_policy=tries(2, HOUR if has_crashed else HOUR * 0))
    [first] = await start(send, send.bind("ada"))
    if has_crashed:
        await leave_running(storage, first.id, next_attempt_at=None)

    [again] = await start(send, send.bind("ada"))

    assert_task(again, "completed", skipped=True, result="sent")
    assert calls == ["ada"]


@pytest.mark.parametrize("how", ["fails", "spawns", "returns an output"])
@pytest.mark.parametrize("value", ["ada", None])
async def test_the_other_calls_are_not_remembered(start, caplog, how, value):
    """S29.22: the log warns once if only the new tasks are in the way."""

    async def body(context):
        if how == "fails":
            raise ConnectionError
        return context.spawn(same.bind("a")) if how == "spawns" else same.bind("a").output

    send = sender(body, cache_by=lambda address: value)

    await start(send, send.bind("ada"), send.bind("ada"))

    assert calls == ["ada", "ada"]
    assert caplog.text.count("cache_by does not remember") == int(how != "fails" and value is not None)


# Stored results


async def test_an_entry_is_found_under_an_older_key(start):
    """S29.10: both by an attempt, and among many hits at once."""
    send = sender()
    await start(send, send.bind("ada"), encryption=old)

    await start(send, send.bind("ada"), send.bind(same.bind("ada").output), send.bind("bob"), encryption=both)

    assert calls == ["ada", "bob"]


@pytest.mark.parametrize("first", [{}, {"cache_by": None, "cache": "arguments"}])
async def test_a_result_that_does_not_fit_any_more_fails_the_task(start, first):
    """S29.22."""
    send = sender(**first)
    await start(send, send.bind("ada"))

    @task(type="send", cache_by=lambda address: address, retries=3)
    async def edited(address: str, host: str = "old") -> int:
        calls.append("again")
        return 1

    [failed] = await start(edited, edited.bind("ada"))

    assert_task(failed, "failed", attempts=1)
    assert "its stored result cannot be read ($: must be" in failed.last_failure.error
    assert "version=" in failed.last_failure.error
    assert calls == ["ada"]


@pytest.mark.parametrize("cache", [True, "arguments"])
async def test_a_call_takes_the_result_that_cache_has_stored_and_keeps_it(start, cache):
    """S29.23."""
    before, send = sender(cache_by=None, cache=cache), sender()
    await start(before, before.bind("ada"), before.bind("bob"))

    await start(send, send.bind("ada"), send.bind("bob", "other"))
    [later] = await start(send, send.bind("ada", "other"))

    assert_task(later, "completed", skipped=True, result="old")
    assert calls == ["ada", "bob", "bob"]


VALUES = [
    "ada",
    ("ada", 7, None, True),
    {"b": {2.0, 1.5}, "a": [Row("é"), Path("a"), math.inf]},
    (date(2030, 1, 2), datetime(2030, 1, 2, tzinfo=UTC)),
]
NAMES_IN_0_9_0 = [
    "56511c73bcaccbc561d93ebd900f8491befa8e12",
    "afd74125840a33a789d7dabaac421775859bb595",
    "2abef4c7b1e9cc011686b1305c60ba9669add163",
    "7409e569cb522efe77975cb0c6e563ede809f647",
]
NAMES = [
    "ad75bf30b9097dc86a5bf9c4ba2a3e7778d8ec56",
    "561e22cb3c0b9b1efd283dfb0b17d9a5155e92d7",
    "8aa05add6a60e9badc2729a6726e4aaf29ca7675",
    "21438cdb84ad23b1b6febab83262713708520673",
]


@pytest.mark.parametrize(("value", "name"), list(zip(VALUES, NAMES_IN_0_9_0, strict=True)))
async def test_an_entry_counts_under_the_name_that_0_9_0_has_given_it(start, storage, clock, value, name):
    """S29.20, S29.21."""
    send = sender(cache_by=lambda address: value)
    text = text_of(Result(BY_VALUE, result_text='"then"'), ())
    await storage.apply([SaveEntry(CacheEntry(name, text, clock.now()))])

    [record] = await start(send, send.bind("ada"))

    assert (record.result, calls) == ("then", [])


@pytest.mark.parametrize(("value", "name"), list(zip(VALUES, NAMES, strict=True)))
async def test_the_names_of_entries_are_a_stored_format(start, storage, clock, value, name):
    """S29.20, S29.22: and a damaged entry does not make the call run again."""
    send = sender(cache_by=lambda address: value)
    await start(send, send.bind("ada"))

    [result] = results_in((await storage.get_entries([name]))[name].text)
    await storage.apply([SaveEntry(CacheEntry(name, "[", clock.now()))])
    [failed] = await start(send, send.bind("ada"))

    assert (result.result_text, failed.status, calls) == ('"old"', TaskStatus.FAILED, ["ada"])


# Registration


async def test_it_may_name_a_parameter_below_a_wrapper(start):
    """S29.21."""

    def logged(function):
        @functools.wraps(function)
        def wrapper(first, *args):
            return function(first, *args)

        return wrapper

    @task(cache_by=lambda address: address)
    @logged
    def send(address: str, host: str) -> None:
        calls.append(address)

    await start(send, send.bind("ada", "a"), send.bind("ada", "b"), send.bind("bob", "a"))

    assert calls == ["ada", "bob"]


async def test_what_cannot_work_is_refused(make_queue):
    """S29.9, S29.21."""
    with pytest.raises(ValueError, match="give cache or cache_by, not both"):
        make_queue(tasks=[sender(cache=True)])
    with pytest.raises(
        TypeError, match="cache_by must take arguments of the function, by their names: address, host"
    ):
        make_queue(tasks=[sender(cache_by=lambda row: row)])
    with pytest.raises(TypeError, match="cache_by"):
        make_queue(tasks=[sender(cache_by="address")])
    with pytest.raises(TypeError, match="is for task functions"):
        make_queue().register(Work, cache_by=lambda work: work)
    with pytest.raises(TypeError, match="has cache_by, and this storage does not declare"):
        make_queue(storage=ThirteenMethodStorage(), tasks=[sender()])


def unchanged(payload, version):
    return payload


@pytest.mark.parametrize("takes_output", [False, True])
@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
async def test_with_migrate_the_calls_of_earlier_versions_count(start, caplog, takes_output, keys):
    """S29.21: the latest one gives the result, and the hit outlasts `migrate`."""
    options = {"encryption": keys}
    first, second = sender(), sender(version=2)
    await start(first, first.bind("ada", "first"), first.bind("bob", "first"), **options)
    await start(second, second.bind("bob", "second"), **options)
    calls.clear()

    for send, lines in (sender(version=4, migrate=unchanged), 1), (sender(version=4), 0):
        caplog.clear()
        made = [send.bind(same.bind(one).output if takes_output else one) for one in ("ada", "bob", "eve")]
        assert [one.result for one in await start(send, *made, **options)] == ["first", "second", "old"]
        assert calls == ["eve"]
        assert ["have completed under an earlier version" in one for one in caplog.messages] == [True] * lines


async def test_with_migrate_the_error_of_an_unusable_result_names_another_value(start):
    """S29.22: a higher version would not help."""
    send = sender()
    await start(send, send.bind("ada"))

    @task(type="send", cache_by=lambda address: address, version=2, migrate=unchanged)
    async def counting(address: str, host: str = "old") -> int:
        return 1

    [failed] = await start(counting, counting.bind("ada"))

    assert "let cache_by return another value" in failed.last_failure.error
    assert "increase version" not in failed.last_failure.error
