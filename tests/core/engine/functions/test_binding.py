"""A function is called as it was bound."""

import copy
import functools
import inspect
import pickle
import sqlite3
import weakref
from collections.abc import Callable
from contextlib import closing
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path
from types import ModuleType
from uuid import UUID

import attrs
import pytest

from durable_queue import ManualGate, PayloadError, TaskContext, TaskFailedError, UnknownTaskTypeError, task
from durable_queue.testing import advance
from tests.core.engine.common import HOUR, memory_only
from tests.core.engine.functions import samples
from tests.core.engine.functions.samples import echo, fetch, returning, run, total

DAY = date(2030, 1, 2)


def telling(function):
    """Make a function return the arguments that this decorator has seen."""

    @functools.wraps(function)
    async def wrapper(*args, **kwargs):
        await function(*args, **kwargs)
        return repr((args, kwargs))

    return wrapper


@task
@telling
async def erase(row: int, dry_run: bool = False, since: date | None = None) -> str: ...


@task
@telling
async def mixed(
    first: int, second: int = 2, /, third: int = 3, *rest: date, last: int = 4, **more: date
) -> str: ...


@pytest.mark.parametrize(
    ("function", "args", "kwargs"),
    [
        (erase, (7,), {}),
        (erase, (7, True, DAY), {}),
        (erase, (7,), {"dry_run": True}),
        (erase, (), {"since": DAY, "row": 7}),
        (mixed, (1,), {"third": 0}),
        (mixed, (1, 2, 3, DAY, DAY), {"z": DAY, "last": 0, "a": DAY, "first": DAY}),
    ],
)
async def test_a_decorator_sees_what_it_sees_in_a_plain_call(result_of, function, args, kwargs):
    """S22.14."""
    assert await result_of(function.bind(*args, **kwargs).options(priority=1)) == repr((args, kwargs))


async def test_keywords_stay_keywords_beside_outputs_and_in_the_runs_of_a_schedule(make_queue, clock):
    """S22.14."""
    async with make_queue(tasks=[erase, echo]) as queue:
        await queue.result(await queue.enqueue(erase.bind(echo.bind(7).output, dry_run=True)))
        await queue.schedule("hourly", erase.bind(7, True), every=HOUR)
        await queue.schedule("hourly", erase.bind(7, dry_run=True), every=HOUR)
        await advance(queue, clock, 2 * HOUR)

        results = [record.result for record in await queue.get_tasks(type=erase)]
    assert results == ["((7,), {'dry_run': True})"] * 3 + [None]


async def test_a_record_without_the_form_of_its_call_is_called_as_in_0_3_0(make_queue, storage):
    """S22.13."""
    task_id = await make_queue(tasks=[erase]).enqueue(erase.bind(7, dry_run=True))
    await storage.update(attrs.evolve(await storage.get(task_id), call_form=None))

    async with make_queue(tasks=[erase]) as queue:
        assert await queue.result(task_id) == "((7, True, None), {})"


@memory_only
async def test_a_wrapper_that_takes_no_keywords_is_called_as_in_0_3_0(result_of):
    """S22.14: the plain call would fail, but such programs have worked."""

    async def add(one: int, other: int = 2) -> int:
        return one + other

    @task
    @functools.wraps(add)
    async def wrapper(left, right):
        return await add(left, right)

    assert await result_of(wrapper.bind(one=1)) == 3


def with_session(function):
    @functools.wraps(function)
    async def wrapper(day):
        return await function("session", day)

    return wrapper


def with_hidden_session(function):
    @functools.wraps(function)
    async def wrapper(*args, **kwargs):
        return await function("session", *args, **kwargs)

    return wrapper


def skippable(function):
    @functools.wraps(function)
    async def wrapper(*args, skip=False, **kwargs):
        return "skipped" if skip else await function(*args, **kwargs)

    return wrapper


async def save(session: sqlite3.Connection, day: date) -> str:
    return f"{day.year} in {session}"


@memory_only
async def test_a_decorator_may_supply_an_argument_or_add_a_keyword(result_of):
    """S22.14."""
    saving = task(skippable(with_session(save)))

    assert await result_of(saving.bind(DAY)) == "2030 in session"
    assert await result_of(saving.bind(day=DAY, skip=True)) == "skipped"


def through_kwargs(function):
    return functools.wraps(function)(lambda row, **kwargs: function(row, **{"session": "new", **kwargs}))


def through_keyword(function):
    return functools.wraps(function)(
        lambda row, *, day, session="new": function(row, day=day, session=session)
    )


def through_args(function):
    return functools.wraps(function)(
        lambda *args, session="new", **kwargs: function(*args, session=session, **kwargs)
    )


def with_retries(function):
    return functools.wraps(function)(lambda row, day, retries=3: function(row, day, "new"))


@memory_only
@pytest.mark.parametrize("decorator", [through_kwargs, through_keyword, through_args, with_retries])
async def test_the_other_arguments_keep_their_types_if_a_decorator_supplies_one(result_of, decorator):
    """S22.14."""

    def store(row: int, day: date, session: sqlite3.Connection) -> str:
        return f"{row} of {day.year} in {session}"

    assert await result_of(task(decorator(store)).bind(7, day=DAY)) == "7 of 2030 in new"


@memory_only
async def test_a_wrapper_supplies_the_parameters_that_it_skips_before_its_args(result_of):
    """S22.14."""

    @task
    @functools.wraps(save)
    async def wrapper(day, *args):
        return await save("session", day, *args)

    assert await result_of(wrapper.bind(DAY)) == "2030 in session"


@memory_only
async def test_a_parameter_keeps_its_type_if_a_wrapper_renames_it(result_of):
    """S22.14."""

    def year_of(day: date) -> int:
        return day.year

    assert (
        await result_of(task(functools.wraps(year_of)(lambda value=None: year_of(value))).bind(DAY)) == 2030
    )


@task
async def pause() -> timedelta:
    return timedelta(seconds=5)


@memory_only
async def test_the_log_warns_if_a_refused_output_fits_the_parameter_that_a_wrapper_supplies(
    result_of, caplog
):
    """S22.14: without the default, the call would fit only the wrapper, and would be refused."""

    async def wrong(session, day: int = 0) -> str:
        return repr(day)

    async def right(session, day: timedelta = HOUR) -> str:
        return repr(day)

    call = task(with_session(right)).bind(pause.bind().output)
    assert await result_of(call, pause) == repr(timedelta(seconds=5))
    assert caplog.messages == []

    call = task(with_session(wrong)).bind(pause.bind().output)
    assert await result_of(call, pause) == repr(timedelta(seconds=5))
    assert "'wrong' does not fit the parameters of its wrapper" in caplog.text
    assert "must be of type int, but this output is of type timedelta" in caplog.text


@memory_only
async def test_an_output_that_a_wrapper_passes_on_under_another_name_is_not_refused(result_of):
    """S22.14: by the names alone, this wrapper cannot be told from one that supplies `source`."""

    @task
    def locate() -> Path:
        return Path("in.txt")

    def copy_to(source, path: str = "out.txt") -> str:
        return f"{source} to {path}"

    @task
    @functools.wraps(copy_to)
    def wrapper(path, *args):
        return copy_to(path, *args)

    assert await result_of(wrapper.bind(locate.bind().output), locate) == "in.txt to out.txt"


@memory_only
async def test_no_warning_if_a_wrapper_refuses_only_a_value_beside_an_output(result_of, caplog):
    """S22.14: the wrapper's own names have no annotations, and a path is not JSON."""

    @task
    def locate() -> Path:
        return Path("b")

    def join(*paths: Path) -> str:
        return Path(*paths).as_posix()

    @task
    @functools.wraps(join)
    def wrapper(first, second):
        return join(first, second)

    assert await result_of(wrapper.bind(Path("a"), locate.bind().output), locate) == "a/b"
    assert caplog.messages == []


@memory_only
async def test_the_log_warns_of_a_second_form_of_a_task_function(make_queue, caplog, monkeypatch):
    """S22.14: `functools.wraps` has copied `bind`, so both names give the same calls."""

    @task
    def number() -> int:
        return 1

    monkeypatch.setitem(globals(), "number", number)
    make_queue(tasks=[number])
    assert caplog.messages == []

    monkeypatch.setitem(globals(), "more", functools.wraps(number)(lambda: number() + 100))
    make_queue(tasks=[number])
    assert "number and more share one bind" in caplog.text


def test_bind_names_a_decorator_that_may_supply_an_argument():
    """S22.14."""
    with pytest.raises(TypeError, match=r"missing .* 'day'\. If the decorator with_hidden_session supplies"):
        task(with_hidden_session(save)).bind(DAY)


@task
async def increase(number: int, log: Callable[[str], None] = print, *, other: "Nowhere" = None) -> int:  # noqa: F821
    return number + (log is print)


@memory_only
async def test_only_a_given_argument_has_to_be_storable(result_of):
    """S22.1."""

    async def add(number: int, connection: sqlite3.Connection) -> int:
        return connection.execute("SELECT ? + 1", [number]).fetchone()[0]

    with closing(sqlite3.connect(":memory:")) as connection:
        assert await result_of(task(functools.partial(add, connection=connection), type="add").bind(1)) == 2
    assert await result_of(increase.bind(1)) == 2
    with pytest.raises(PayloadError, match=r"\$\.log: the parameter 'log' of increase: .* cannot be stored"):
        await result_of(increase.bind(1, repr))
    with pytest.raises(PayloadError, match=r"\$\.other: .* cannot be resolved"):
        await result_of(increase.bind(echo.bind(1).output, other=1), echo)


class Mailer:
    def __init__(self, sender):
        self.sender = sender

    @task
    async def send(self, to: str) -> str:
        """Send a mail."""
        return f"{self.sender} to {to}"

    @task
    async def send_all(self, people: list[str]) -> list[str]:
        return [self.send.bind(to=one).output for one in people]

    @staticmethod
    @task
    async def shout(text: str) -> str:
        return text.upper()

    @skippable
    @task
    async def hidden(self) -> None: ...


@memory_only
async def test_a_method_runs_on_the_instance_that_it_was_taken_from(make_queue):
    """S22.15."""
    sales, support, third = Mailer("sales"), Mailer("support"), Mailer("third")
    async with make_queue(tasks=[sales.send, sales.send_all, sales.shout]) as queue:
        queue.register(support.send, type="support")
        calls = [sales.send_all.bind(["ada"]), support.send.bind("bo"), Mailer.shout.bind("a")]
        results = [await queue.result(task_id) for task_id in await queue.enqueue_all(calls)]

        assert results == [["sales to ada"], "support to bo", "A"]
        assert await sales.send("cy") == await Mailer.send(sales, "cy") == "sales to cy"
        assert [record.payload for record in await queue.get_tasks(type=sales.send)] == [{"to": "ada"}]
        with pytest.raises(UnknownTaskTypeError, match=r"Mailer\.send is registered for another instance"):
            await queue.enqueue(third.send.bind("di"))
        with pytest.raises(TypeError, match=r"method Mailer\.hidden .* write @task as its first decorator"):
            queue.register(sales.hidden)


def test_a_task_method_is_a_bound_method_like_any_other():
    """S22.15."""
    sales = Mailer("sales")

    assert len({sales.send, sales.send, Mailer("sales").send, sales.send_all}) == 3
    assert pickle.loads(pickle.dumps(sales.send)).__self__.sender == "sales"
    assert weakref.WeakMethod(sales.send)() == sales.send
    assert (sales.send.__func__, sales.send.__self__) == (Mailer.send, sales)
    assert copy.deepcopy(sales.send).bind("ada").function != sales.send.bind("ada").function
    assert inspect.iscoroutinefunction(sales.send)
    assert inspect.iscoroutinefunction(vars(Mailer)["send"])
    assert (list(inspect.signature(sales.send).parameters), sales.send.__doc__) == (["to"], "Send a mail.")


async def with_options(to: str, **options: date) -> str:
    return repr((to, options))


async def with_other_options(to: str, **settings: date) -> str:
    return repr((to, settings))


async def with_parameter(to: str, due: date | None = None) -> str:
    return repr((to, {"due": due}))


async def with_both(to: str, *, due: date | None = None, **options: date) -> str:
    return repr((to, {"due": due, **options}))


async def with_neither(to: str) -> str:
    return to


@pytest.fixture
def after_upgrade(make_queue):
    """Return the results of two calls that were stored for one function, and are run by another."""

    async def run(before, after, **options):
        old = task(before, type="send")
        ids = await make_queue(tasks=[old]).enqueue_all([old.bind("sales", due=DAY) for _ in range(2)])
        async with make_queue(tasks=[task(after, type="send", **options)]) as queue:
            return {await queue.result(task_id) for task_id in ids}

    return run


@pytest.mark.parametrize("after", [with_options, with_other_options, with_parameter, with_both])
@pytest.mark.parametrize("before", [with_options, with_parameter])
async def test_a_stored_keyword_goes_where_it_would_in_a_plain_call(after_upgrade, caplog, before, after):
    """S22.2."""
    assert await after_upgrade(before, after) == {repr(("sales", {"due": DAY}))}
    assert caplog.text == ""


@memory_only
@pytest.mark.parametrize("before", [with_options, with_parameter])
async def test_a_stored_keyword_without_a_parameter_fails_the_task(after_upgrade, before):
    """S22.2."""
    with pytest.raises(TaskFailedError, match=r"\$\.due: is stored, but 'send' has no such parameter"):
        await after_upgrade(before, with_neither)


@memory_only
async def test_an_argument_that_migrate_renames_is_passed_as_before(after_upgrade):
    """S16.2, S22.14."""

    @telling
    async def renamed(address: str, until: date, **more) -> str: ...

    def migrate(payload, version):
        return {**payload, "address": payload["to"], "until": payload["due"]}

    assert await after_upgrade(with_parameter, renamed, version=2, migrate=migrate) == {
        repr((("sales",), {"until": DAY}))
    }


@memory_only
@pytest.mark.parametrize(
    ("key", "equal", "other"),
    [
        (UUID(int=1), UUID(int=1), UUID(int=2)),
        (("a", 1), ("a", 1.0), ("a", 2)),
        ({"a": 1, "b": DAY}, {"b": DAY, "a": 1}, {"a": 1}),
        (frozenset("ab"), frozenset("ba"), frozenset("a")),
        (Decimal("1.5"), Decimal("1.50"), Decimal(15)),
    ],
)
async def test_limit_by_takes_any_value_that_can_be_stored(make_queue, caplog, key, equal, other):
    """S14.10, S22.14: it also sees the default of an argument that was left out."""

    @task(max_concurrent=1, limit_by=lambda index: (key, equal, other)[index])
    async def export(index: int = 0) -> None: ...

    queue = make_queue(tasks=[export])
    ids = await queue.enqueue_all([export.bind(), export.bind(1), export.bind(2)])
    first, second, third = [(await queue.get_task(task_id)).limit_key for task_id in ids]

    assert first == second != third
    assert caplog.text == ""


@memory_only
@pytest.mark.parametrize(
    "body",
    [
        lambda: len([fetch.bind("a").output]),
        lambda: f"{[fetch.bind('a').output_or(None)]}",
        lambda: [echo.bind(1).output, total.bind([fetch.bind("a").output])][0],
        lambda: fetch.bind("a").options(priority=1) and None,
    ],
    ids=["counted", "printed", "passed to a call that is dropped", "only bound"],
)
async def test_a_dropped_output_is_logged_once(queue, caplog, body):
    for _ in range(2):
        assert (await run(queue, returning(body))).status.value == "completed"

    [warning] = caplog.messages
    assert "the handler of 'given' has a call of tests.core.engine.functions.samples." in warning


@memory_only
async def test_an_output_that_is_spawned_or_enqueued_is_used(queue, caplog):

    async def body():
        TaskContext.current().spawn(total.bind([fetch.bind("a").output]))
        await queue.enqueue(total.bind([fetch.bind("b").output]))

    await run(queue, returning(body))

    assert (samples.calls.count("total"), caplog.text) == (2, "")


@memory_only
async def test_a_handler_that_postpones_may_drop_its_outputs(queue, caplog):
    parent = await run(
        queue, returning(lambda: fetch.bind("a").output is TaskContext.current().postpone(delay=HOUR))
    )

    assert (parent.is_postponed, caplog.text) == (True, "")


@memory_only
async def test_gates_are_there_before_the_tasks(result_of):
    """S22.1."""
    upload = task(with_neither, requires={"network"})

    assert await result_of(upload.bind("sent"), gates={"network": ManualGate()}) == "sent"
    with pytest.raises(ValueError, match=r"make the queue with gates=\{'network': \.\.\.\}"):
        await result_of(upload.bind("sent"))


class Lazy:
    """Like the `request` of a web framework."""

    def __getattr__(self, name):
        raise RuntimeError("working outside of a request")


@memory_only
async def test_a_module_stands_for_the_functions_that_it_defines_or_imports(make_queue):
    """S22.1: a function that is named twice is registered once."""
    module = ModuleType("shop")
    vars(module).update(erase=erase, remove=erase, fetch=fetch, request=Lazy(), Mailer=Mailer)

    async with make_queue(tasks=module) as queue:
        assert await queue.result(await queue.enqueue(erase.bind(1))) == "((1,), {})"
    async with make_queue(tasks=[module, samples, erase]) as queue:
        assert await queue.result(await queue.enqueue(samples.crawl.bind(["abc"]))) == 3
    vars(module).update(skippable_erase=skippable(erase))
    with pytest.raises(TypeError, match=r"erase with different decorators"):
        make_queue(tasks=module)
    with pytest.raises(ValueError, match="the module empty has no task functions"):
        make_queue(tasks=ModuleType("empty"))
