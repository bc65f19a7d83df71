"""`plan` says what `run` would do, and writes nothing (S30.24, S30.25)."""

import asyncio
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from durable_queue import (
    BlockingQueue,
    EncryptionError,
    ForwardingStorage,
    FunctionPlan,
    MemoryQueueStorage,
    PollingGate,
    QueueStateError,
    StorageError,
    TaskContext,
    TaskFailedError,
    plan,
    run,
    task,
)
from durable_queue.testing import simulate
from durable_queue_sqlite import SqliteEffects, SqliteQueueStorage
from tests.script import world


@task(cache=True)
def digest(file: Path) -> int:
    world.enter(file.name)
    return len(file.read_text())


@task(cache=True)
def total(sizes: list[int | None]) -> int:
    world.enter("total")
    return sum(filter(None, sizes))


@task(cache_by=lambda address: address.lower() or None)
def send(address: str, text: str = "") -> None:
    world.enter(address)


@task
def mail(address: str) -> None:
    world.enter(address)


@task
def mail_all(addresses: str) -> list[None]:
    return [mail.bind(one).output for one in addresses]


@task(rerun_interrupted=False)
def charge(customer: str) -> None:
    world.enter(customer)


@task
def upload() -> None:
    TaskContext.current().call(TaskContext.current().step("first", lambda: 1))
    world.enter("upload")


def sizes(names="abc"):
    for name in names:
        if not Path(name).exists():
            Path(name).write_text(name)
    return total.bind([digest.bind(Path(name)).output_or(None) for name in names])


def counts(answer):
    return {name: (one.cached, one.to_run, one.unknown) for name, one in answer.items()}


def files_here():
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def fails(call, storage, **options):
    with pytest.raises((TaskFailedError, SystemExit)):
        run(call, storage, **options)
    if isinstance(storage, MemoryQueueStorage):
        # An exit leaves its lock to the end of the process.
        asyncio.run(storage.release_consumer())
    world.reset()


def test_the_plan_follows_the_cache(store, capsys, caplog):
    """S30.24, S30.25: outputs are followed through cached results."""
    assert counts(plan(sizes(), store)) == {"digest": (0, 3, 0), "total": (0, 0, 1)}
    assert world.taken() == []
    run(sizes(), store)
    assert str(plan(sizes(), store)) == "digest: 3 cached or done\ntotal: 1 cached or done"

    Path("b").write_text("longer")
    answer = plan(sizes(), store)
    assert str(answer).splitlines() == [
        "digest: 2 cached or done, 1 to run (1 because a file has changed)",
        "total: 1 not known until its inputs have run",
    ]
    assert answer["digest"] == FunctionPlan(cached=2, to_run=1, reasons={"a file has changed": 1})
    assert (capsys.readouterr().err, caplog.text) == ("", "")


def test_equal_calls_count_once_if_they_are_cached():
    """S30.25."""
    sizes()
    calls = [
        *(digest.bind(Path(name)) for name in "aab"),
        *(send.bind(address, text) for address, text in [("ada", "1"), ("Ada", "2"), ("", ""), ("", "")]),
        *(mail.bind("ada") for _ in range(2)),
    ]
    answer = plan(calls, MemoryQueueStorage())

    assert counts(answer) == {"digest": (0, 2, 0), "send": (0, 3, 0), "mail": (0, 2, 0)}
    assert answer["send"].reasons == {"cache_by returns None": 2, "no result is stored": 1}
    assert answer["mail"].reasons == {"the function has no cache": 2}


def test_each_of_two_equal_hits_gives_its_result_to_the_next_call():
    """S30.25: a list may have the same row twice."""
    storage = MemoryQueueStorage()
    run(sizes("aa"), storage)

    assert counts(plan(sizes("aa"), storage)) == {"digest": (1, 0, 0), "total": (1, 0, 0)}


def test_an_edit_is_named():
    """S30.25."""
    storage = MemoryQueueStorage()
    older, newer = (task(mail.__wrapped__, cache=True, version=version) for version in (1, 2))
    run(older.bind("a"), storage, tasks=[older])

    [reason] = plan(newer.bind("a"), storage, tasks=[newer])["mail"].reasons
    assert reason == "version= has changed"


def test_a_call_that_would_fail_says_why():
    """S30.25."""
    broken = task(mail.__wrapped__, cache_by=lambda address: 1 / 0)

    assert "cache_by of 'mail' raised ZeroDivisionError" in str(
        plan(broken.bind("a"), "x.db", tasks=[broken])
    )


def test_a_parent_is_one_call_until_it_has_run(store, capsys):
    """S30.24, S30.25: a parent below the root keeps its children, unless its run is given up."""
    assert str(plan(mail_all.bind("abc"), store)).splitlines() == [
        "mail_all: 1 to run (1 because the function has no cache)",
        "mail_all may make further calls, which this plan cannot see or count.",
    ]
    world.broken.add("b")
    fails([mail_all.bind("abc")], store)

    assert counts(plan([mail_all.bind("abc")], store)) == {"mail": (2, 1, 0), "mail_all": (1, 0, 0)}
    assert counts(plan([mail_all.bind("abc")], store, fresh=True)) == {"mail_all": (0, 1, 0)}
    assert capsys.readouterr().err == ""
    run([mail_all.bind("abc")], store)
    assert world.taken() == ["b"]


def test_the_text_names_a_parent_that_waits_for_its_input():
    """S30.24."""

    @task
    def addresses() -> str:
        return "abc"

    answer = plan(mail_all.bind(addresses.bind().output), "run.db", tasks=[addresses, mail_all, mail])

    assert counts(answer)["mail_all"] == (0, 0, 1)
    assert "mail_all may make further calls" in str(answer)


def test_the_output_of_a_response_is_no_further_call():
    """S30.24: the responses of some language models have an attribute of that name."""

    @task
    def ask(text: str) -> str:
        return Mock(output=text).output

    assert "further calls" not in str(plan(ask.bind("a"), "run.db", tasks=[ask]))


def test_an_interrupted_call_runs_again_unless_it_must_not(store, caplog):
    """S30.24: nothing is logged about the recovery, which has not happened."""
    for function, expected in (mail, (1, 2, 0)), (charge, (2, 1, 0)):
        calls = [function.bind(name) for name in "abc"]
        world.hooks["b"] = sys.exit
        fails(calls, store, fresh=True)
        caplog.clear()

        answer = plan(calls, store)
        assert counts(answer) == {function.__name__: expected}
        assert ("would fail the run" in str(answer)) == (function is charge)
        assert caplog.text == ""
        with suppress(TaskFailedError):
            run(calls, store)
        assert len(world.taken()) == expected[1]


def test_an_interrupted_call_with_an_effect_marker_is_done():
    """S30.24: the marker is in the user's database, and not in the copy."""

    @task(rerun_interrupted=False)
    def pay(customer: str) -> int:
        with closing(sqlite3.connect("shop.db", timeout=60)) as db, db:
            SqliteEffects(db).done(TaskContext.current(), result=1)
        sys.exit()

    @task(cache=True)
    def receipt(paid: int) -> int:
        return paid

    call, options = receipt.bind(pay.bind("a").output), {"tasks": [pay, receipt]}
    fails(call, SqliteQueueStorage("shop.db", shared=True), **options)
    answer = plan(call, SqliteQueueStorage("shop.db", shared=True), **options)

    assert counts(answer) == {"pay": (1, 0, 0), "receipt": (0, 1, 0)}
    assert "It is not retried" not in str(answer)
    assert run(call, SqliteQueueStorage("shop.db", shared=True), **options) == 1


def test_it_refuses_the_queue_of_an_application():
    """S30.24."""
    with BlockingQueue("app.db", tasks=[mail], start=False) as queue:
        queue.enqueue(mail.bind("a"))
    with pytest.raises(QueueStateError, match="the queue of an application"):
        plan(mail.bind("a"), "app.db")


def test_it_takes_and_checks_the_arguments_of_run():
    """S30.24."""
    probe = Mock()
    options = {"progress": False, "give_up_after": 3, "gates": {"api": PollingGate(probe, every=1)}}
    assert counts(plan(mail.bind("a"), "run.db", max_concurrent_tasks=4, **options)) == {"mail": (0, 1, 0)}
    probe.assert_not_called()
    assert str(plan([], "run.db")) == "There are no calls."
    with pytest.raises(TypeError, match="fersh"):
        plan(mail.bind("a"), "run.db", fersh=True)
    with pytest.raises(TypeError, match=r"write plan\(mail.bind"):
        plan(mail, "run.db")


def test_a_stand_in_has_no_cache():
    """S30.25, S33.7."""
    storage = MemoryQueueStorage()
    run(sizes(), storage)
    with simulate(stand_ins={digest: lambda file: 1}):
        assert counts(plan(sizes(), storage)) == {"digest": (0, 3, 0), "total": (0, 0, 1)}


@pytest.mark.parametrize(
    "storage_at", [str, SqliteQueueStorage, lambda path: ForwardingStorage(SqliteQueueStorage(path))]
)
def test_it_creates_and_changes_no_file(storage_at):
    """S30.24: an empty file is one that `run` would take."""
    call = sizes()
    for prepare in (
        lambda: None,
        Path("run.db").touch,
        lambda: fails(call, "run.db"),
        lambda: run(call, "run.db"),
    ):
        world.hooks["b"] = sys.exit
        with suppress(SystemExit):
            prepare()
        before = files_here()
        plan(call, storage_at("run.db"))
        assert files_here() == before


def test_it_changes_nothing_in_memory():
    """S30.24."""
    storage = MemoryQueueStorage()
    world.broken.add("b")
    fails(mail_all.bind("ab"), storage)
    before = asyncio.run(storage.get_all())
    for fresh in False, True:
        plan(mail_all.bind("ab"), storage, fresh=fresh)
        assert asyncio.run(storage.get_all()) == before


@pytest.mark.parametrize(
    ("path", "words"),
    [("nowhere/run.db", "there is no folder"), ("other.db", "another program"), ("a", "not a data")],
)
def test_it_refuses_a_file_that_run_would_refuse(path, words):
    """S30.24."""
    Path("a").write_text("no database " * 100)
    with closing(sqlite3.connect("other.db")) as database:
        database.execute("CREATE TABLE people (name)")
    with pytest.raises(StorageError, match=words):
        plan(mail.bind("a"), path)


def test_it_works_beside_a_run(store, request):
    """S30.24: the running call counts as one to run."""
    call, seen = sizes(), []
    if isinstance(store, MemoryQueueStorage | SqliteQueueStorage):
        other = getattr(store, "path", store)
    else:
        other = request.getfixturevalue("open_postgres")()
    world.hooks["b"] = lambda: seen.append(plan(call, other))

    assert run(call, store) == 3
    assert counts(*seen) == {"digest": (1, 2, 0), "total": (0, 0, 1)}


@pytest.mark.integration
def test_a_missing_key_is_named(store):
    """S30.24: a new key does not come into use."""
    from durable_queue.encryption import Keys, new_key  # noqa: PLC0415 - an extra

    old, new = new_key(), new_key()
    run(sizes(), store, encryption=Keys([old]))
    for keys in None, Keys([new]):
        errors = []
        for function in plan, run:
            with pytest.raises(EncryptionError) as raised:
                function(sizes(), store, encryption=keys)
            errors.append(str(raised.value))
        assert errors[0] == errors[1]

    plan(sizes(), store, encryption=Keys([new, old]))
    assert counts(plan(sizes(), store, encryption=Keys([old]))) == {"digest": (3, 0, 0), "total": (1, 0, 0)}


@pytest.mark.postgres
def test_it_makes_no_queue_on_postgresql(open_postgres):
    """S30.24: a storage that may not make the queue is refused, as by `run`."""
    assert counts(plan(mail.bind("a"), open_postgres())) == {"mail": (0, 1, 0)}

    with pytest.raises(StorageError, match="there is no queue in this schema"):
        plan(mail.bind("a"), open_postgres(migrate=False))
