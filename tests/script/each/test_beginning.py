"""What `run_each` does with the tasks that it finds in its storage, and what it leaves for the next start."""

import pytest

from durable_queue import (
    BlockingQueue,
    MemoryQueueStorage,
    QueueStateError,
    TaskContext,
    TaskFailedError,
    plan,
    run,
    run_each,
    task,
)
from tests.script import world
from tests.script.each.functions import double, send, stored, uncached

SEND = "@task({})\ndef send(to: str) -> None:\n    world.enter(to)\n"
WITH_CACHE_BY = SEND.format("cache_by=lambda to: to")
RENAMED = WITH_CACHE_BY.replace("send", "mail")


@task
def doubles_of(numbers: list[int]) -> list[int]:
    return [double.bind(number).output for number in numbers]


def fail(call, storage, broken):
    world.broken.add(broken)
    with pytest.raises(TaskFailedError):
        run(call, storage)
    world.reset()


def test_the_queue_of_an_application_is_refused(store):
    """S30.7."""
    application = BlockingQueue(store, tasks=[double], start=False)
    application.enqueue(double.bind(1))
    application.close()

    with pytest.raises(QueueStateError, match="the queue of an application"):
        list(run_each([double.bind(2)], store))
    assert (len(stored(store)), world.calls) == (1, [])


def test_an_unfinished_run_with_uncached_calls_is_kept_until_it_is_given_up(store):
    """S30.32."""
    fail([uncached.bind(1), double.bind(2)], store, 2)

    with pytest.raises(QueueStateError, match=r"started calls of uncached .* cache_by.*run\(\[\], "):
        list(run_each([double.bind(2)], store))
    assert (len(stored(store)), world.calls) == (3, [])
    run([], store, fresh=True)
    assert list(run_each([double.bind(2)], store)) == [4]


@task(cache_by=lambda number: number)
def in_steps(number: int) -> None:
    context = TaskContext.current()
    context.call(context.step("first", lambda: world.enter("step")))
    world.enter(number)


def test_an_unfinished_run_with_a_stored_step_is_kept():
    """S30.32."""
    storage = MemoryQueueStorage()
    fail([in_steps.bind(1)], storage, 1)

    with pytest.raises(QueueStateError, match="started calls of in_steps"):
        list(run_each([in_steps.bind(1)], storage))
    assert world.calls == []


def test_a_start_says_that_it_repeats_the_steps_of_an_unfinished_call(capsys):
    """S30.30."""
    storage = MemoryQueueStorage()
    world.broken.add(1)
    for _ in range(2):
        assert "steps" not in capsys.readouterr().err.replace("in_steps", "")
        assert list(run_each([in_steps.bind(1).output_or(None)], storage)) == [None]

    assert capsys.readouterr().err.startswith(
        "A call of in_steps had finished some steps, which now run again"
    )


def test_calls_that_have_completed_before_they_got_cache_by_are_not_repeated(edited):
    """S30.32."""
    fail(list(map(edited.load(SEND.format("")).send.bind, ["ada", "bob"])), edited.storage, "bob")

    list(run_each(map(edited.load(WITH_CACHE_BY).send.bind, ["ada", "bob"]), edited.storage))

    assert world.calls == ["bob"]


@pytest.mark.parametrize(
    "call", [[double.bind(1), double.bind(2)], doubles_of.bind([1, 2])], ids=["list", "root"]
)
def test_an_unfinished_run_of_cached_calls_is_replaced(call):
    """S30.30: its root does not count, as under `run`."""
    storage = MemoryQueueStorage()
    world.broken.add(2)
    with pytest.raises(TaskFailedError):
        run(call, storage, tasks=[double, doubles_of])
    world.reset()

    assert list(run_each(map(double.bind, [1, 2]), storage)) == [2, 4]
    assert (world.calls, stored(storage)) == ([2], [])


def test_a_run_that_has_returned_is_replaced_even_with_uncached_calls():
    """S30.30."""
    storage = MemoryQueueStorage()
    run([uncached.bind(1)], storage)

    assert list(run_each([double.bind(1)], storage)) == [2]


def test_run_and_plan_take_over_what_run_each_has_left(caplog):
    """S30.30: pending tasks, a failed one and the record."""
    calls = [send.bind(name) for name in "abcd"]
    world.broken.add("b")
    with pytest.raises(TaskFailedError):
        list(run_each(calls, "mails.db", ahead=2))
    left = 5 - len(world.calls)
    world.reset()
    caplog.clear()

    assert plan(calls, "mails.db")["send"].to_run == left
    assert run(calls, "mails.db") == ["sent "] * 4
    assert (len(world.calls), caplog.messages) == (left, [])


def each(calls, storage):
    return list(run_each(calls, storage))


@pytest.mark.parametrize(("first", "second"), [(each, each), (run, each), (each, run)])
def test_a_renamed_function_with_cache_by_is_refused(edited, first, second):
    """S30.16: also after a start in which all calls were hits."""
    for _ in range(2):
        first([edited.load(WITH_CACHE_BY).send.bind("ada")], edited.storage)
    world.taken()

    for _ in range(2):
        with pytest.raises(QueueStateError, match="If you have renamed send"):
            second([edited.load(RENAMED).mail.bind("ada")], edited.storage)
    assert world.calls == []


def test_further_functions_are_no_renames(edited):
    """S30.30: not those of another module either, which a later row brings."""
    each([edited.load(WITH_CACHE_BY).send.bind("ada")], edited.storage)
    source = f"import other\n{WITH_CACHE_BY}{RENAMED}"
    for _ in range(2):
        script = edited.load(source, other=WITH_CACHE_BY.replace("send", "post"))
        each([*(script.mail.bind(str(n)) for n in range(30)), script.other.post.bind("ada")], edited.storage)

    script = edited.load(source, other=WITH_CACHE_BY.replace("send", "letter"))
    with pytest.raises(QueueStateError, match="If you have renamed post"):
        each(
            [*(script.mail.bind(str(n)) for n in range(30)), script.other.letter.bind("ada")], edited.storage
        )
