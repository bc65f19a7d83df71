"""The function `forget`, and what the next run does."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue import (
    BlockingQueue,
    FakeQueueClock,
    StorageError,
    TaskFailedError,
    forget,
    plan,
    run,
    run_each,
    task,
)
from tests.encryption.support import old
from tests.helpers.support import ThirteenMethodStorage
from tests.script import world

pytestmark = pytest.mark.medium


@task(cache="arguments")
def ask(text: str) -> str:
    world.enter(text)
    return text.upper()


@task(cache_by=lambda address: address)
def send(address: str) -> None:
    world.enter(address)


@task(cache="arguments")
def name_of(file: Path) -> str:
    world.enter(file.name)
    return file.name


@task
def uncached(text: str) -> str:
    world.enter(text)
    return text


def fail_at_the_end(calls, storage, **options):
    """Leave an unfinished run of some calls, and return its list."""
    calls = [*calls, ask.bind("last")]
    world.broken.add("last")
    with pytest.raises(TaskFailedError):
        run(calls, storage, **options)
    world.reset()
    return calls


@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
@pytest.mark.parametrize("function", [ask, send], ids=["cache", "cache_by"])
@pytest.mark.parametrize("start", [run, run_each])
def test_the_next_run_makes_only_the_forgotten_call(store, start, function, keys, capsys):
    """S29.26."""
    calls, options = [function.bind(text).output_or(None) for text in "abc"], {"encryption": keys}
    results = list(start(calls, store, **options))
    world.reset()

    assert forget([calls[1], function.bind("mistyped")], store, **options) == 1
    assert plan(calls, store, **options)[function.__name__].to_run == 1
    assert world.taken() == []
    for expected in ["b"], []:
        assert (list(start(calls, store, **options)), world.taken()) == (results, expected)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("function", [ask, send], ids=["cache", "cache_by"])
def test_a_forgotten_root_runs_again_in_a_notebook_with_a_fake_clock(function):
    """S29.26: the cell of a notebook has a running event loop."""

    async def cell():
        clock = FakeQueueClock()
        run(function.bind("a"), "run.db", clock=clock)
        assert forget(function.bind("a"), Path("run.db"), clock=clock) == 1
        run(function.bind("a"), "run.db", clock=clock)

    asyncio.run(cell())
    assert world.taken() == ["a", "a"]


def test_a_blocking_queue_has_the_method():
    """S29.24."""
    with BlockingQueue("tasks.db", tasks=[ask]) as queue:
        queue.result(queue.enqueue(ask.bind("a")))
        assert queue.forget(ask.bind("a")) == 1
        queue.result(queue.enqueue(ask.bind("a")))
    assert world.taken() == ["a", "a"]


def test_it_creates_no_file(tmp_path):
    """S29.26."""
    for path in "mistyped.db", "folder/mistyped.db":
        with pytest.raises(StorageError, match=r"mistyped\.db"):
            forget(ask.bind("a"), path)
    assert list(tmp_path.iterdir()) == []


def test_it_creates_no_schema(postgres, schema, open_postgres):
    """S29.26."""
    with pytest.raises(StorageError, match="has no queue"):
        forget(ask.bind("a"), open_postgres())
    assert not postgres.execute(f"SELECT 1 FROM pg_namespace WHERE nspname = '{schema}'")


def test_wrong_arguments():
    """S29.26."""
    run(ask.bind("a"), "run.db")
    with pytest.raises(ValueError, match="neither cache nor cache_by"):
        forget(uncached.bind("a"), "run.db")
    with pytest.raises(TypeError, match=r"forget\(\) got an unexpected keyword argument 'fresh'"):
        forget(ask.bind("a"), "run.db", fresh=True)
    with pytest.raises(TypeError, match=r"forget needs a storage with .*CACHE"):
        forget(ask.bind("a"), ThirteenMethodStorage())


@pytest.mark.parametrize("function", [ask, send], ids=["cache", "cache_by"])
def test_an_unfinished_run_of_cached_calls_repeats_the_forgotten_one_in_silence(store, function, capsys):
    """S29.26."""
    calls = fail_at_the_end([function.bind("a"), function.bind("b")], store)
    capsys.readouterr()
    assert forget(function.bind("a"), store) == 1
    run(calls, store)
    assert (world.taken(), capsys.readouterr().err) == (["a", "last"], "")


@pytest.mark.parametrize("keys", [None, old], ids=["plain", "encrypted"])
def test_an_unfinished_run_repeats_the_forgotten_call_and_no_uncached_one(store, keys):
    """S29.26: the stored call has taken its argument as an output."""
    calls = fail_at_the_end([ask.bind(uncached.bind("a").output)], store, encryption=keys)

    assert forget(ask.bind("a"), store, tasks=iter([ask, uncached]), encryption=keys) == 1
    run(calls, store, encryption=keys)
    assert world.taken() == ["a", "last"]


@pytest.mark.slow
def test_a_forgotten_call_runs_again_after_a_kill(capsys):
    """S29.26."""
    program = (
        f"import os; from {__name__} import run, send, world; world.hooks['b'] = lambda: os._exit(9); "
        "run([send.bind('a'), send.bind('b')], 'run.db')"
    )
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
    assert subprocess.call([sys.executable, "-c", program], env=environment) == 9

    assert (forget(send.bind("a"), "run.db"), capsys.readouterr().err) == (1, "")
    run([send.bind("a"), send.bind("b")], "run.db")
    assert world.taken() == ["a", "b"]


def test_it_is_a_request_to_a_run_that_is_under_way():
    """S29.26."""
    counts = []
    world.hooks["b"] = lambda: counts.append(forget(ask.bind("a"), "run.db"))
    calls = [ask.bind("a"), ask.bind("b")]
    run(calls, "run.db")
    assert counts == [1]
    run(calls, "run.db")
    assert world.taken() == ["a", "a", "b"]


def test_a_forgotten_call_is_not_blamed_on_the_working_directory(tmp_path, monkeypatch, capsys):
    """S29.24."""

    def enter(folder):
        (tmp_path / folder).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / folder)

    call, file = name_of.bind(Path("a.txt")), tmp_path / "run.db"
    for folder in "first", "second":
        enter(folder)
        run(call, file)
    assert "working directory" in capsys.readouterr().err
    forget(call, file)
    run(call, file)

    for folder in "first", "second":
        enter(folder)
        forget(call, file)
    enter("third")
    run(call, file)
    assert (len(world.taken()), capsys.readouterr().err) == (4, "")
