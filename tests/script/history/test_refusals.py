"""A start is refused if its new calls may repeat completed ones, and says what it drops."""

from contextlib import closing
from pathlib import Path

import pytest

from durable_queue import BlockingQueue, ManualGate, QueueStateError, plan, run, task
from tests.helpers.lost_outputs import delete_completed
from tests.script import world
from tests.script.functions import each, join, size, spawner, upper, with_step
from tests.script.history.starts import fail

pytestmark = pytest.mark.medium

CHANGED = r"done 1 call of upper that the script no longer asks for.* 2 new calls of upper"


def test_other_arguments_are_refused_at_every_start_and_nothing_is_lost(store):
    """S30.5: not even the call that an earlier start has stored runs."""
    fail(each.bind(["a", "b"]), store, "b")
    for _ in range(2):
        with pytest.raises(QueueStateError, match=rf"{CHANGED}.*cache_by=.*accept_changes=True.*fresh=True"):
            run(each.bind(["x", "b", "y"]), store)
        assert world.taken() == ["each"]

    assert run(each.bind(["a", "b"]), store) == ["A", "B"]
    assert world.taken() == ["b", "each"]


def test_accepted_changes_keep_the_completed_calls_and_need_the_option_once(store):
    """S30.5."""
    fail(each.bind(["a", "b", "c"]), store, "c")
    fail(each.bind(["b", "x", "y"]), store, "y", accept_changes=True)
    fail(each.bind(["b", "x", "y", "z"]), store, "y")

    assert run(each.bind(list("abxyz")), store) == list("ABXYZ")
    assert world.taken() == ["each", "y"]


def test_rows_that_were_stored_go_on_after_a_completed_one_is_removed(store):
    """S30.5: the second stage of such a row is not new either, although its arguments were unknown."""

    def rows(words):
        return [join.bind([upper.bind(word).output]) for word in words]

    fail(rows("abc"), store, "b", "c")
    fail(rows("ab"), store, "b")

    assert run(rows("bc"), store) == ["B", "C"]
    assert world.taken() == ["b", "c", "join", "join"]


@task
def post(text: str, length: int) -> None:
    world.enter(f"post {text}")


def test_another_result_of_a_cached_input_is_refused(store):
    """S30.5."""
    (file := Path("file")).write_text("a")
    calls = [post.bind(text, size.bind(file).output) for text in "ab"]
    fail(calls, store, "post b")
    file.write_text("longer")

    with pytest.raises(QueueStateError, match=r"1 call of post .* 1 new call of post"):
        run(calls, store)
    assert world.taken() == ["file"]


def test_an_unfinished_twin_does_not_make_two_calls_known():
    """S30.5."""
    (file := Path("file")).write_text("a")
    calls = [post.bind("a", size.bind(file).output) for _ in range(2)]
    world.hooks["post a"] = lambda: world.calls.count("post a") == 2 and world.broken.add("post a")
    fail(calls, "run.db")
    file.write_text("longer")

    with pytest.raises(QueueStateError, match="1 new call of post"):
        run(calls, "run.db")
    assert world.taken() == ["file"]


def test_a_join_of_other_rows_is_no_dropped_call(store, capsys):
    """S30.19."""
    for words in "ab", "abc":
        fail([join.bind([upper.bind(word).output for word in words])], store, "b")

    run([join.bind([upper.bind(word).output for word in "abc"])], store)
    assert "left out" not in capsys.readouterr().err


@pytest.mark.parametrize("option", ["cache=True", "cache_by=lambda row: row"])
def test_a_call_that_the_cache_answers_is_no_dropped_call(edited, option):
    """S30.19."""
    source = STAMPED.format(options="", name="send", stamp="''").replace('"abc"', '"bb"')
    fail(edited.load(source).f.bind(), edited.storage, "b")

    assert edited(source.replace("@task()", f"@task({option})"))[1:3] == (1, [])


def test_a_new_call_is_refused_when_it_comes_behind_a_new_stage(store):
    """S30.5."""
    fail([join.bind(["a"]), post.bind("b", 1)], store, "post b")

    with pytest.raises(QueueStateError, match="1 new call of join"):
        run([join.bind([upper.bind("a").output]), post.bind("b", 1)], store)
    assert "join" not in world.taken()


def test_a_copy_of_a_function_counts_as_a_rename(store):
    """S30.5: the old function is still registered, and the start has recognised another call."""
    fail([upper.bind("a"), join.bind(["b"]), upper.bind("c")], store, "c")

    with pytest.raises(QueueStateError, match=r"1 call of join .* 1 new call of post"):
        run([upper.bind("a"), post.bind("b", 1), upper.bind("c")], store, tasks=[upper, join, post])


@pytest.mark.parametrize("is_terminal", [False, True])
def test_a_terminal_gets_one_call_of_each_kind(store, capsys, monkeypatch, is_terminal):
    """S30.12."""
    fail([upper.bind("a"), upper.bind("b")], store, "b")
    monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)

    with pytest.raises(QueueStateError):
        run([upper.bind("x")], store, progress=False)

    said = ["A call that is done: upper(word='a')", "A call that is new: upper(word='x')"]
    assert capsys.readouterr().err.splitlines()[1:] == said * is_terminal


def test_a_call_is_not_taken_for_its_mirror_image_after_two_renames(edited):
    """S30.4."""
    source = "@task\ndef pay({0}: str, {1}: str) -> None:\n    world.enter({0})"
    script = edited.load(source.format("source", "target"))
    fail([script.pay.bind("ann", "bob"), script.pay.bind("bob", "ann")], edited.storage, "ann")

    with pytest.raises(QueueStateError, match="new call of pay"):
        edited(source.format("payer", "payee"), "[pay.bind('ann', 'bob')]")


@task
def named() -> list[str]:
    return [upper.bind(word).options(name=f"row {row}").output for row, word in enumerate("aab")]


def test_other_metadata_makes_another_call_unless_it_is_inherited(store):
    """S30.4."""

    def root(trace):
        return named.bind().options(metadata={"trace": trace})

    fail(root("first"), store, "b")
    assert (run(root("second"), store), world.taken()) == (["A", "A", "B"], ["b"])

    fail([upper.bind("a").options(metadata={"to": "ada"}), upper.bind("b")], store, "b")
    with pytest.raises(QueueStateError, match="1 new call of upper"):
        run([upper.bind("a").options(metadata={"to": "bob"}), upper.bind("b")], store)


@task
def sync(source: str, target: str, month: tuple[int, int]) -> list[str]:
    return [upper.bind(word).output for word in "ab"]


@pytest.mark.parametrize("other", [("y", "x", (2026, 1)), ("x", "y", (2026, 2))], ids=["swapped", "tuple"])
def test_these_arguments_make_another_run_too(store, other):
    """S30.5."""
    fail(sync.bind("x", "y", (2026, 1)), store, "b")

    with pytest.raises(QueueStateError, match="other arguments of the root"):
        run(sync.bind(*other), store)


def test_a_run_goes_on_without_its_deleted_tasks_if_that_is_accepted(store):
    """S30.15: the first purge takes a failed task, and the second the history."""
    calls = [upper.bind("a"), upper.bind("b")]
    for status in "failed", "cancelled":
        fail(calls, store, "b", accept_changes=True)
        with closing(BlockingQueue(store)) as queue:
            for one in queue.get_tasks(status="pending"):
                queue.cancel(one.id)
            queue.purge(statuses=[status])
        with pytest.raises(QueueStateError, match=r"tasks were deleted.*accept_changes=True"):
            run(calls, store)

    assert (run(calls, store, accept_changes=True), world.taken()) == (["A", "B"], ["b"])


def test_a_stored_step_is_protected_too(store):
    """S30.5."""
    fail([with_step.bind("b")], store, "b")

    with pytest.raises(QueueStateError, match="1 new call of with_step"):
        run([with_step.bind("c")], store)
    assert world.taken() == []


@task(rerun_interrupted=False)
def each_once(words: list[str]) -> list[str]:
    return each(words)


def test_a_root_that_must_not_run_twice_is_not_called_with_other_arguments(store):
    """S30.5."""
    fail(each_once.bind(["a", "b"]), store, "b")

    with pytest.raises(QueueStateError, match="1 new call of each_once"):
        run(each_once.bind(["a", "c"]), store)
    assert world.taken() == []


STAMPED = """
import uuid

@task(cache=True)
def render(row: str) -> str:
    return row

@task({options})
def {name}(row: str, stamp: str) -> None:
    world.enter(row)

@task
def f() -> list[None]:
    return [{name}.bind(render.bind(row).output, {stamp}).output for row in "abc"]
"""


def test_cache_by_is_a_way_out_for_a_time_among_the_arguments(edited):
    """S30.3, S30.5: the calls that have completed without it count, also after the run has returned."""
    source = STAMPED.format(options="", name="send", stamp="uuid.uuid4().hex")
    fail(edited.load(source).f.bind(), edited.storage, "b")
    with pytest.raises(QueueStateError, match="cache_by="):
        edited(source)

    mended = source.replace("@task()", "@task(cache_by=lambda row: row)")
    assert [edited(mended).calls for _ in range(2)] == [1, 0]


@pytest.mark.parametrize("options", ["", "cache=True", "cache_by=lambda row: row"])
def test_a_renamed_function_is_refused_and_type_is_the_way_out(edited, options):
    """S30.5."""
    fail(edited.load(STAMPED.format(options="", name="send", stamp="''")).f.bind(), edited.storage, "b")

    with pytest.raises(QueueStateError, match=r'renamed send, keep its old name with @task\(type="send"\)'):
        edited(STAMPED.format(options=options, name="mail", stamp="''"))
    assert world.taken() == []
    assert edited(STAMPED.format(options='type="send"', name="mail", stamp="''")).calls == 1


@pytest.mark.parametrize(
    "other",
    [[post.bind("x", 1)], [size.bind(Path(__file__))], post.bind("x", 1)],
    ids=["effect", "cached", "root"],
)
def test_another_run_does_not_erase_the_history(store, other):
    """S30.5: a script may call `run` for two stages, and the first must not make it forget the second."""
    fail([each.bind(["a", "b"])], store, "b")
    for _ in range(2):
        with pytest.raises(QueueStateError, match="fresh=True"):
            run(other, store, tasks=[each, upper, post, size])
    assert "post x" not in world.taken()

    run([each.bind(["a", "b"])], store)
    assert world.taken() == ["b"]


def test_another_run_replaces_one_that_has_nothing_to_lose(store):
    """S30.5."""
    fail(each.bind(["a"]), store, "a")

    assert run([join.bind(["b"])], store) == ["b"]


def test_another_working_directory_is_refused_unless_the_files_have_moved(store, monkeypatch):
    """S30.5."""
    fail(each.bind(["a", "b"]), store, "b")
    Path("other").mkdir()
    monkeypatch.chdir("other")

    with pytest.raises(QueueStateError) as raised:
        run(each.bind(["a", "b"]), store)
    assert f"another working directory {Path.cwd().parent}. " in str(raised.value)
    run(each.bind(["a", "b"]), store, accept_changes=True)
    assert world.taken() == ["b", "each"]


@task
def bill(month: int, names: list[str]) -> list[str]:
    return [upper.bind(name).output for name in names]


def test_another_argument_of_the_root_makes_another_run_and_another_list_does_not(store):
    """S30.5: the equal calls of the next month are other work."""
    fail(bill.bind(1, ["a", "b"]), store, "b")

    with pytest.raises(QueueStateError, match="other arguments of the root"):
        run(bill.bind(2, ["a", "b"]), store)
    assert run(bill.bind(1, ["a", "c"]), store) == ["A", "C"]
    assert world.taken() == ["c"]


def test_a_completed_call_hides_no_dropped_one(store, capsys):
    """S30.19."""
    fail(each.bind(["a", "b"]), store, "b")

    run(each.bind(["a"]), store)
    assert "left out 1 unfinished call of upper" in capsys.readouterr().err


def test_a_plan_raises_the_refusal_and_changes_nothing(store):
    """S30.24."""
    fail([upper.bind("a"), upper.bind("b")], store, "b")
    calls = [upper.bind(word) for word in "xy"]

    with pytest.raises(QueueStateError, match=CHANGED):
        plan(calls, store)
    assert plan(calls, store, accept_changes=True)["upper"].to_run == 2
    with pytest.raises(QueueStateError, match=CHANGED):
        run(calls, store)


@pytest.mark.parametrize("root", [each, spawner])
def test_a_run_whose_completed_calls_were_deleted_is_refused(store, root):
    """S30.15: nobody can see any more what a new start would repeat."""
    fail(root.bind(["a", "b"]), store, "b")
    with closing(BlockingQueue(store)) as queue:
        delete_completed(queue)

    with pytest.raises(QueueStateError, match=r"tasks were deleted.*fresh=True"):
        run(root.bind(["a", "b"]), store)
    assert world.taken() == []


@task(requires=["door"])
def gated() -> str:
    return "through"


def test_a_hold_is_not_forgotten(store):
    """S30.15."""
    with pytest.raises(QueueStateError, match="cannot go on"):
        run(gated.bind(), store, gates={"door": ManualGate(is_open=False)})
    with closing(BlockingQueue(store)) as queue:
        queue.hold(root := queue.get_tasks()[0].id)

    with pytest.raises(QueueStateError, match="gated is held"):
        run(gated.bind(), store, gates={"door": ManualGate()})
    with closing(BlockingQueue(store)) as queue:
        queue.release(root)
    assert run(gated.bind(), store, gates={"door": ManualGate()}) == "through"


@pytest.mark.parametrize(
    ("words", "number"), [("", "2 unfinished calls"), ("c", "1 unfinished call"), ("bc", None)]
)
def test_dropped_calls_are_counted_and_corrected_ones_are_not(store, capsys, words, number):
    """S30.19: a root that has emptied an inbox finds nothing at the next start."""
    fail(each.bind(["a", "b"]), store, "a", "b")
    fail(each.bind([]), store, "each")

    run(each.bind(list(words)), store)

    said = (
        f"The run has left out {number} of upper that the script no longer asks for. If the run takes its rows out of "
        "its input, as from an inbox, give the root rerun_interrupted=False.\n"
    )
    assert capsys.readouterr().err == (said if number else "")


@task
def take(path: Path) -> str:
    world.enter(f"take {path.name}")
    path.unlink()
    return path.name


@task
def empty_inbox(folder: Path) -> list[str]:
    return [upper.bind(take.bind(path).output).output for path in sorted(folder.iterdir())]


@pytest.mark.parametrize("way_on", ["put back", "accept"])
def test_a_row_that_a_child_has_taken_out_of_the_inbox_is_not_lost(store, tmp_path, way_on):
    """S30.19."""
    (inbox := tmp_path / "inbox").mkdir()
    for name in "ab":
        (inbox / name).touch()
    fail(empty_inbox.bind(inbox), store, "a", "take b")

    for _ in range(2):
        with pytest.raises(QueueStateError, match="has not finished their calls of upper"):
            run(empty_inbox.bind(inbox), store)
        (inbox / "b").touch()
    assert world.taken() == ["b", "take b"]

    if way_on == "accept":
        assert run(empty_inbox.bind(inbox), store, accept_changes=True) == ["B"]
        assert world.taken() == []
    else:
        (inbox / "a").touch()
        assert run(empty_inbox.bind(inbox), store) == ["A", "B"]
        assert world.taken() == ["a"]
