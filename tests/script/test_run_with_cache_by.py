"""Under `run`, a completed call with `cache_by` is safe to repeat if its result is stored."""

import pytest

from durable_queue import QueueStateError, TaskFailedError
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
