"""Under `run`, a completed call with `cache_by` is safe to repeat if its result is stored."""

from contextlib import closing, suppress
from datetime import timedelta

import pytest

from durable_queue import BlockingQueue, QueueStateError, TaskFailedError, plan, run, task
from tests.script import world

SCRIPT = """
@task(cache_by=lambda {name}: None if {name} == "test" else {value})
def send({name}: str{more}) -> None:
    world.enter({name})

@task
def f(rows: int = 0) -> list[None]:
    return [send.bind(one).output for one in {rows!r}]
"""


def script(rows, name="to", more="", value=None):
    return SCRIPT.format(rows=rows, name=name, more=more, value=value or name)


def fail(edited, rows):
    world.broken.add("bob")
    with pytest.raises(TaskFailedError):
        edited(script(rows))
    world.reset()


@pytest.mark.parametrize("edit", [{}, {"name": "address"}, {"more": ", host: str = 'new'"}])
def test_an_unfinished_run_sends_only_the_rest(edited, edit):
    """S30.3."""
    fail(edited, ["ada", "bob"])

    second = edited(script(["ada", "bob", "eve"], **edit))

    assert (len(second.result), second.calls, second.lines, second.warnings) == (3, 2, [], [])
    assert edited(script(["ada", "bob", "eve"], **edit)).calls == 0


@pytest.mark.parametrize("edit", [{}, {"name": "address"}])
def test_a_call_for_which_cache_by_gives_none_is_not_repeated(edited, edit):
    """S30.3."""
    fail(edited, ["test", "bob"])

    assert edited(script(["test", "bob"], **edit)).calls == 1


def renamed(source):
    return source.replace("send", "mail")


@pytest.mark.parametrize("is_unfinished", [False, True])
@pytest.mark.parametrize(("name", "root"), [("to", "f"), ("address", "g")])
def test_a_renamed_function_is_refused_until_it_has_its_old_name(edited, name, root, is_unfinished):
    """S30.16: also if its parameter and the root are renamed with it."""
    fail(edited, ["ada", "bob"]) if is_unfinished else edited(script(["ada"]))
    source = renamed(script(["ada", "bob"], name)).replace("def f", f"def {root}")

    for _ in range(2):
        with pytest.raises(QueueStateError, match=r'send had cache_by and is gone.*@task\(type="send"\)'):
            edited(source, f"{root}.bind()")

    assert edited(source.replace("@task(", '@task(type="send", '), f"{root}.bind()").calls == 1


def test_a_purge_does_not_hide_a_rename(edited):
    """S30.16."""
    edited(script(["ada"]))
    with closing(BlockingQueue(edited.storage)) as queue:
        assert queue.purge(older_than=timedelta(0))

    with pytest.raises(QueueStateError, match="send had cache_by and is gone"):
        edited(renamed(script(["ada"])))


def test_a_function_that_has_once_been_there_beside_the_other_is_not_new(edited):
    """S30.16: afterwards two scripts can take turns on one file."""
    first, second = script(["ada"]), renamed(script(["ada"]))

    assert [edited(source).calls for source in (first, first + second, second, first, second)] == [
        1,
        1,
        0,
        0,
        0,
    ]


def test_a_function_that_only_gains_cache_by_is_not_new(edited):
    """S30.16: also if the same edit removes another function."""
    edited("""
@task
def look_up() -> str:
    return "ada"

@task
def send(to: str) -> None: ...

@task
def f() -> None:
    return send.bind(look_up.bind().output).output
""")

    assert edited(script(["bob"])).warnings == []


@pytest.mark.parametrize("is_unfinished", [False, True])
def test_a_migration_sends_no_mail_again(store, is_unfinished):
    """S29.21, S30.3, S30.24."""

    @task(type="send", cache_by=lambda address: address)
    def before(address: str) -> None:
        world.enter(address)

    @task(type="send", cache_by=lambda to: to, version=2, migrate=lambda old, _: {"to": old["address"]})
    def after(to: str) -> None:
        world.enter(to)

    world.broken.update(["bob"] * is_unfinished)
    with suppress(TaskFailedError):
        run([before.bind("ada"), before.bind("bob")], store, tasks=[before])
    world.reset()
    calls = [after.bind(one) for one in ("ada", "bob", "eve")]

    assert plan(calls, store, tasks=[after])["send"].to_run == 1 + is_unfinished
    run(calls, store, tasks=[after])
    assert world.taken() == ["bob"] * is_unfinished + ["eve"]
