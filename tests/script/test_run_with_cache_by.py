"""Under `run`, a completed call with `cache_by` is safe to repeat if its result is stored."""

from contextlib import suppress

import pytest

from durable_queue import QueueStateError, TaskFailedError, plan, run, task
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
def test_an_unfinished_run_begins_anew_and_sends_only_the_rest(edited, edit):
    """S30.4."""
    fail(edited, ["ada", "bob"])

    second = edited(script(["ada", "bob", "eve"], **edit))

    assert (len(second.result), second.calls, second.lines, second.warnings) == (3, 2, [], [])
    assert edited(script(["ada", "bob", "eve"], **edit)).calls == 0


@pytest.mark.parametrize(
    ("first", "edit"),
    [("test", {}), ("test", {"more": ", *, host: str"}), ("ada", {"value": "to.upper()"})],
    ids=["None", "None and arguments that do not fit", "another value"],
)
def test_it_goes_on_if_a_completed_call_would_not_be_skipped(edited, capsys, first, edit):
    """S30.4."""
    fail(edited, [first, "bob"])
    world.broken.add("bob")

    with pytest.raises(TaskFailedError):
        edited(script([first, "bob"], **edit))

    assert "Continuing the run" in capsys.readouterr().err
    assert first not in world.calls


def test_another_call_replaces_the_run_only_if_all_results_are_stored(edited):
    """S30.5."""
    fail(edited, ["ada", "bob"])
    assert edited(script(["ada", "bob"]), "f.bind(1)").calls == 1

    world.broken.add("eve")
    with pytest.raises(TaskFailedError):
        edited(script(["test", "eve"]))
    with pytest.raises(QueueStateError, match="would forget 1 completed task"):
        edited(script(["test", "eve"]), "f.bind(1)")


ADVICE = 'If you have renamed send, keep the old name, as in @task(type="send").'


def renamed(source):
    return source.replace("send", "mail")


@pytest.mark.parametrize(("name", "root"), [("to", "f"), ("address", "f"), ("to", "g")])
def test_a_renamed_function_gets_a_warning_before_its_first_call(edited, caplog, name, root):
    """S30.2: also if its parameter or the root is renamed with it."""
    edited(script(["ada"]))
    before = []
    world.hooks["ada"] = lambda: before.extend(caplog.messages)

    [warning] = edited(
        renamed(script(["ada"], name)).replace("def f", f"def {root}"), f"{root}.bind()"
    ).warnings

    assert warning.startswith("'mail' has cache_by")
    assert warning.endswith(ADVICE)
    assert warning in before


@pytest.mark.parametrize(
    ("second", "call"),
    [
        (renamed(script(["ada"])).replace("@task(", '@task(type="send", '), "f.bind()"),
        (script([]) + renamed(script(["ada"])), "f.bind()"),
        ((script([]) + renamed(script(["ada"]))).replace("def f", "def g"), "g.bind()"),
        (renamed(script(["ada"], "url")).replace("def f", "def g"), "g.bind()"),
    ],
    ids=["the advice", "a further function", "only the root is gone", "another script"],
)
def test_other_edits_get_no_such_warning(edited, second, call):
    """S30.2."""
    edited(script(["ada"]))

    assert edited(second, call).warnings == []


def test_one_common_parameter_does_not_make_another_script_a_rename(edited):
    """S30.2."""
    edited(script(["ada"], more=", url: str").replace("bind(one)", "bind(one, one)"))

    assert edited(renamed(script(["ada"])).replace("def f", "def g"), "g.bind()").warnings == []


@pytest.mark.parametrize("call", ["f.bind()", "f.bind(1)"])
def test_the_refusal_after_a_rename_names_the_way_out(edited, call):
    """S30.5, S30.6."""
    fail(edited, ["ada", "bob"])
    source = renamed(script(["ada", "bob"]))

    with pytest.raises(QueueStateError) as raised:
        edited(source, call)

    assert ADVICE in raised.value.__notes__
    assert edited(source.replace("@task(", '@task(type="send", '), call).calls == 1


def test_a_function_of_any_earlier_run_is_not_new(edited):
    """S30.2: two scripts take turns on one file."""
    sources = [script(["ada"]), renamed(script(["ada"]))] * 2

    assert [len(edited(source).warnings) for source in sources] == [0, 1, 0, 0]


def test_a_function_that_only_gains_cache_by_is_not_new(edited):
    """S30.2: also if the same edit removes another function."""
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
    """S29.21, S30.4, S30.24."""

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
