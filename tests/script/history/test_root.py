"""Every start calls the root anew, and the cache judges the cached calls."""

from pathlib import Path

import pytest

from durable_queue import BlockingQueue, PayloadError, TaskContext, run, task
from durable_queue_sqlite import SqliteQueueStorage
from tests.script import world
from tests.script.functions import (
    each,
    join,
    size,
    sizes,
    sizes_after_step,
    sizes_and_word,
    total_size,
    upper,
)
from tests.script.history.starts import fail

pytestmark = pytest.mark.medium


@pytest.fixture
def folder():
    Path("data").mkdir()
    for name in ("a", "bb"):
        Path("data", name).write_text(name)
    return Path("data")


def test_a_run_that_has_returned_is_replaced(store):
    """S30.2: the same call runs again, another one gives its own result, and only the last start is stored."""
    fail(each.bind(["a", "b"]), store, "b")
    run(each.bind(["a", "b"]), store)
    world.taken()

    assert run(each.bind(["a", "b"]), store) == ["A", "B"]
    assert world.taken() == ["a", "b", "each"]
    assert run(upper.bind("c"), store) == "C"
    with BlockingQueue(store) as queue:
        assert [one.type for one in queue.get_tasks()] == ["upper"]


def test_the_keys_of_the_last_run_are_forgotten(store):
    """S30.2."""
    for word in "ab":
        assert run(join.bind([upper.bind(word).options(key="word").output]), store) == word.upper()


def test_fresh_forgets_the_history(store):
    """S30.2."""
    for _ in range(2):
        fail(each.bind(["a", "b"]), store, "b")

    assert run(each.bind(["a", "b"]), store, fresh=True) == ["A", "B"]
    assert world.taken() == ["a", "b", "each"]


@task
def each_in(file: Path) -> list[str]:
    return [upper.bind(word).output for word in file.read_text().split()]


@pytest.mark.parametrize(("words", "called"), [("a b c d", ["b", "d"]), ("c e a", ["e"]), ("a c", [])])
def test_an_added_a_corrected_and_a_removed_row_count(store, words, called):
    """S30.2, S30.3."""
    (file := Path("words")).write_text("a b c")
    fail(each_in.bind(file), store, "b")
    file.write_text(words)

    assert run(each_in.bind(file), store) == words.upper().split()
    assert world.taken() == called


def test_a_root_of_cached_calls_sees_added_and_deleted_files_in_silence(store, folder, capsys):
    """S30.2."""
    fail(total_size.bind(folder), store, "add")
    (folder / "bb").unlink()
    (folder / "ccc").write_text("ccc")

    assert run(total_size.bind(folder), store) == 4
    assert (world.taken(), capsys.readouterr().err) == (["add", "ccc"], "")


@task
def outer(folder: Path) -> list[int]:
    return sizes.bind(folder).output


@task(rerun_interrupted=False)
def charge(folder: Path) -> list[int]:
    world.enter("charge")
    return [size.bind(file).output for file in sorted(folder.iterdir())]


@pytest.mark.parametrize("root", [outer, charge])
def test_a_parent_gives_its_stored_children_and_the_cache_judges_those(store, folder, root):
    """S30.3, S30.13."""
    fail(root.bind(folder), store, "bb")
    (folder / "a").write_text("four")
    (folder / "ccc").write_text("ccc")

    assert "made at an earlier start are kept" in fail(root.bind(folder), store, "a", "bb").__notes__[-1]
    assert run(root.bind(folder), store) == [4, 2]
    assert world.taken() == ["a", "bb"]


def test_so_does_a_parent_that_has_completed(store, folder):
    """S30.3: its result has replaced its template in its record."""
    for _ in range(2):
        fail(sizes_and_word.bind(folder), store, "word")
    (folder / "a").write_text("four")

    assert run(sizes_and_word.bind(folder), store) == ("WORD", [4, 2])
    assert world.taken() == ["a", "word"]


SPREAD = """
@task
def load() -> list[str]:
    world.enter("load")
    return ["a", "b"]

@task(cache=True)
def work(name: str) -> str:
    world.enter(name)
    return "old " + name

@task
def spread(names: list[str]) -> list[str]:
    return [work.bind(name).output for name in names]
"""


@pytest.mark.parametrize("call", ["spread.bind(load.bind().output)", "[spread.bind(load.bind().output)]"])
def test_no_result_mixes_old_and_new_cached_code(edited, call):
    """S30.2, S30.3."""
    fail(eval(call, vars(edited.load(SPREAD))), edited.storage, "b")

    second = edited(SPREAD.replace("old ", "new "), call)

    assert (str(second.result).strip("[]"), second.calls) == ("'new a', 'new b'", 2)


def test_what_the_root_sets_is_there_for_the_calls_that_are_left(edited):
    """S30.2."""
    source = """
@task
def send(row: str) -> str:
    world.enter(row)
    return row + SIGN

@task
def f() -> list[str]:
    global SIGN
    SIGN = "!"
    return [send.bind(row).output for row in "ab"]
"""
    fail(edited.load(source).f.bind(), edited.storage, "b")

    assert edited(source)[:2] == (["a!", "b!"], 1)


@task
def spawn_after_step(words: list[str]) -> None:
    context = TaskContext.current()
    context.call(context.step("first", lambda: world.enter("step")))
    for word in words:
        context.spawn(upper.bind(word))


def test_a_step_of_the_root_is_not_repeated(store, folder):
    """S30.17: the storage deletes the steps of the second root, which completes before the task that it has spawned."""
    for call, broken in (sizes_after_step.bind(folder), "bb"), (spawn_after_step.bind(["a", "b"]), "b"):
        for _ in range(2):
            fail(call, store, broken)
        run(call, store)
        assert world.taken() == [broken]


def test_a_call_that_cannot_be_stored_leaves_the_last_run(store):
    """S30.2."""
    fail(each.bind(["a", "b"]), store, "b")
    with pytest.raises(PayloadError):
        run(upper.bind(object()), store, fresh=True)

    run(each.bind(["a", "b"]), store)
    assert world.taken() == ["b", "each"]


@pytest.mark.slow
@pytest.mark.long
def test_a_hundred_runs_leave_the_file_as_large_as_three(folder):
    """S30.2, S29.8."""
    for index in range(30):
        (folder / f"file{index}").write_text("x")
    found = []
    for index in range(100):
        (folder / "a").write_text("a" * index)
        run(sizes.bind(folder), SqliteQueueStorage("run.db", synchronous="NORMAL"), max_concurrent_tasks=4)
        found.append(sum(file.stat().st_size for file in Path().glob("run.db*")))
    assert found[-1] <= 1.1 * found[2]
