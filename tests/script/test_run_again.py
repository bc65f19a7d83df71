"""What `run` does with the last run of its storage."""

from contextlib import closing
from pathlib import Path

import pytest

from durable_queue import (
    BlockingQueue,
    ManualGate,
    PayloadError,
    QueueStateError,
    TaskCancelledError,
    TaskContext,
    TaskFailedError,
    TaskStatus,
    run,
    task,
)
from durable_queue.encryption import Keys, new_key
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.lost_outputs import delete_completed
from tests.script import world
from tests.script.functions import (
    each,
    join,
    sentence,
    size,
    sizes,
    sizes_after_step,
    sizes_and_word,
    spawner,
    total_size,
    upper,
    with_step,
)

pytestmark = pytest.mark.medium


def fail(call, store, *broken, **options):
    """Run a call while some of its tasks are broken, mend them, and return the error."""
    world.broken.update(broken)
    with pytest.raises(TaskFailedError) as raised:
        run(call, store, **options)
    world.broken.clear()
    world.taken()
    return raised.value


@pytest.fixture
def folder():
    Path("data").mkdir()
    for name in ("a", "bb"):
        Path("data", name).write_text(name)
    return Path("data")


def test_a_run_that_has_returned_is_replaced(store):
    """S30.2: the same call runs again, another one gives its own result, and only the last run is stored."""
    assert run(each.bind(["a", "b"]), store) == run(each.bind(["a", "b"]), store) == ["A", "B"]
    assert world.taken() == ["a", "a", "b", "b", "each", "each"]
    assert run(upper.bind("c"), store) == "C"
    with BlockingQueue(store) as queue:
        assert [one.type for one in queue.get_tasks()] == ["upper"]


def test_the_keys_of_the_last_run_are_forgotten(store):
    """S30.2."""
    for word in "ab":
        assert run(join.bind([upper.bind(word).options(key="word").output]), store) == word.upper()


def test_a_failed_run_goes_on(store, capsys):
    """S30.3: only the failed task runs again."""
    fail(each.bind(["a", "b", "c"]), store, "b")
    assert run(each.bind(["a", "b", "c"]), store) == ["A", "B", "C"]
    assert world.taken() == ["b"]
    [line] = capsys.readouterr().err.splitlines()
    assert ": 2 of 4 tasks are done. " in line


def test_a_call_with_inputs_goes_on(store):
    """S30.2, S30.3: the arguments of the inputs are part of what the run is known by."""

    def call(*words):
        return join.bind([upper.bind(word).output for word in words])

    fail(call("a", "b"), store, "b")
    with pytest.raises(QueueStateError, match="another call"):
        run(call("c", "b"), store)
    assert run(call("a", "b"), store) == "A B"
    assert world.taken() == ["b", "join"]


def test_a_cancelled_run_goes_on(store):
    """S30.3."""

    def give_up():
        raise TaskCancelledError

    world.hooks["a"] = give_up
    with pytest.raises(TaskFailedError):
        run(each.bind(["a", "b"]), store)
    world.reset()
    assert run(each.bind(["a", "b"]), store) == ["A", "B"]
    assert world.taken() == ["a"]


def test_a_second_failure_mentions_fresh(store):
    """S30.3."""
    first, second = (fail(each.bind(["a", "b"]), store, "b") for _ in range(2))
    assert "fresh=True" not in "".join([str(first), *first.__notes__])
    assert "fresh=True" in second.__notes__[-1]


def test_an_error_says_nothing_of_a_plan_if_none_was_kept(store):
    """S30.3: the root has failed before it had made one."""
    fail(each.bind(["a", "b"]), store, "each")
    error = fail(each.bind(["a", "b"]), store, "b")
    assert "fresh=True" not in "".join([str(error), *error.__notes__])


def purge(store):
    queue = BlockingQueue(store)
    assert queue.purge()
    queue.close()


def delete_outputs(store):
    with closing(BlockingQueue(store)) as queue:
        delete_completed(queue)


def test_a_run_whose_outputs_were_deleted_says_so(store):
    """S30.15: beginning anew would repeat a call that nobody can see any more."""
    fail(each.bind(["a", "b"]), store, "b")
    delete_outputs(store)
    with pytest.raises(QueueStateError, match=r"outputs that it needs were deleted.*fresh=True"):
        run(each.bind(["a", "b"]), store)
    assert world.taken() == []
    assert run(each.bind(["a", "b"]), store, fresh=True) == ["A", "B"]


def test_a_run_whose_root_was_purged_does_not_repeat_its_spawned_calls(store):
    """S30.15."""
    fail(spawner.bind(["a", "b"]), store, "b")
    purge(store)
    with pytest.raises(QueueStateError, match="were deleted"):
        run(spawner.bind(["a", "b"]), store)
    assert world.taken() == []


@task
def announced_sizes(folder: Path) -> list[int]:
    TaskContext.current().spawn(upper.bind("announcement"))
    return [size.bind(folder / "bb").output]


def test_a_purged_uncached_call_is_not_repeated(store, folder):
    """S30.4: only the record still knows of it."""
    fail(announced_sizes.bind(folder), store, "bb")
    purge(store)
    assert run(announced_sizes.bind(folder), store) == [2]
    assert world.taken() == ["bb"]


def test_a_run_whose_cached_outputs_were_deleted_begins_anew(store, folder):
    """S30.15."""
    fail(total_size.bind(folder), store, "add")
    delete_outputs(store)
    assert run(total_size.bind(folder), store) == 3
    assert world.taken() == ["add"]


def test_fresh_begins_anew(store):
    """S30.2."""
    fail(each.bind(["a", "b"]), store, "b")
    assert run(each.bind(["a", "b"]), store, fresh=True) == ["A", "B"]
    assert world.taken() == ["a", "b", "each"]


def test_the_children_that_a_fresh_retry_has_dropped_are_not_retried(store):
    """S30.3: they have lost their parent, and must not be taken for spawned tasks."""
    root = fail(each.bind(["a", "b"]), store, "b").task
    queue = BlockingQueue(store)
    queue.retry(root.id, fresh=True)
    queue.close()
    assert run(each.bind(["a", "b"]), store) == ["A", "B"]
    assert world.taken() == ["a", "b", "each"]


def test_a_failed_spawn_is_retried_although_the_root_has_completed(store):
    """S30.3, S30.6."""
    assert fail(spawner.bind(["a", "b"]), store, "b").task.type == "upper"
    assert run(spawner.bind(["a", "b"]), store) == "spawned"
    assert world.taken() == ["b"]


def test_a_tolerated_failure_is_retried_if_its_reader_has_not_started(store):
    """S30.14."""
    fail(sentence.bind(["a"], ["b"]), store, "a", "b")
    assert run(sentence.bind(["a"], ["b"]), store) == "A B"


def test_a_ready_reader_waits_for_the_retry_of_a_tolerated_failure(store):
    """S30.14: the reader would otherwise start beside that retry, and get the default."""
    world.broken.add("a")
    gate = ManualGate(is_open=False)
    with pytest.raises(QueueStateError, match="cannot go on"):
        run(gated_join.bind([upper.bind("a").output_or("?")]), store, gates={"door": gate})
    world.reset()
    gate.open()
    again = gated_join.bind([upper.bind("a").output_or("?")])
    assert run(again, store, gates={"door": gate}, max_concurrent_tasks=2) == "A"


def test_a_tolerated_failure_stays_if_its_reader_has_started(store):
    """S30.14."""
    fail(sentence.bind(["a"], ["b"]), store, "b", "join")
    assert run(sentence.bind(["a"], ["b"]), store) == "A ?"
    assert world.taken() == ["join"]


def test_a_run_that_was_stopped_after_its_last_task_returns_that_result(store):
    """S30.2, S30.3: it has completed, and has not returned."""

    def interrupt_at_the_end(counts):
        if counts[TaskStatus.COMPLETED] == 1:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(upper.bind("a"), store, progress=interrupt_at_the_end)
    assert run(upper.bind("a"), store) == "A"
    assert world.taken() == ["a"]


def test_a_run_of_cached_calls_begins_anew_and_sees_added_and_deleted_files(store, folder, capsys):
    """S30.4."""
    fail(sizes.bind(folder), store, "bb")
    (folder / "bb").unlink()
    (folder / "ccc").write_text("ccc")
    assert run(sizes.bind(folder), store) == [1, 3]
    assert world.taken() == ["ccc", "sizes"]
    assert "Continuing" not in capsys.readouterr().err


def test_a_run_keeps_its_plan_once_an_uncached_task_has_completed(store, folder):
    """S30.3, S30.4."""
    fail(sizes_and_word.bind(folder), store, "bb")
    (folder / "ccc").write_text("ccc")
    assert run(sizes_and_word.bind(folder), store) == ("WORD", [1, 2])
    assert world.taken() == ["bb"]


def test_a_failed_join_sees_an_added_file(store, folder, capsys):
    """S30.3, S30.4: an uncached task that has only failed is safe to repeat."""
    fail(total_size.bind(folder), store, "add")
    (folder / "ccc").write_text("ccc")
    assert run(total_size.bind(folder), store) == 6
    assert world.taken() == ["add", "ccc"]
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(("edit", "total"), [(lambda file: file.write_text("four"), 6), (Path.unlink, 2)])
def test_a_failed_join_gets_new_inputs_after_a_file_has_changed(store, folder, edit, total):
    """S30.3: the file may well be why the join has failed."""
    fail(total_size.bind(folder), store, "add")
    edit(folder / "a")
    assert run(total_size.bind(folder), store) == total
    assert "bb" not in world.taken()


def test_a_run_that_has_to_keep_an_outdated_result_warns(store, folder, capsys):
    """S30.13."""
    fail(sizes_and_word.bind(folder), store, "bb")
    (folder / "a").write_text("four")
    assert run(sizes_and_word.bind(folder), store) == ("WORD", [1, 2])
    warning = capsys.readouterr().err.splitlines()[0]
    assert warning.startswith(f"The files of size({folder / 'a'}) have changed, but")
    assert "fresh=True" in warning


@task(cache=True)
def cached_with_step(name: str) -> str:
    context = TaskContext.current()
    context.call(context.step("first", lambda: world.enter("step")))
    world.enter(name)
    return name


def test_a_step_of_a_cached_function_is_not_repeated(store):
    """S30.4."""
    fail(cached_with_step.bind("b"), store, "b")
    assert run(cached_with_step.bind("b"), store) == "b"
    assert world.taken() == ["b"]


@task
def outer(folder: Path) -> list[int]:
    return sizes.bind(folder).output


@task(rerun_interrupted=False)
def charge(folder: Path) -> list[int]:
    world.enter("charge")
    return [size.bind(file).output for file in sorted(folder.iterdir())]


@pytest.mark.parametrize("root", [outer, charge])
def test_an_outdated_result_does_not_repeat_a_parent_that_may_have_had_an_effect(store, folder, capsys, root):
    """S30.4, S30.13."""
    fail(root.bind(folder), store, "bb")
    (folder / "a").write_text("four")
    assert run(root.bind(folder), store) == [1, 2]
    assert world.taken() == ["bb"]
    assert capsys.readouterr().err.startswith("The files of size(")


def test_a_hold_is_not_forgotten(store, folder):
    """S30.4."""
    with pytest.raises(QueueStateError, match="cannot go on"):
        run(gated_size.bind(folder / "a"), store, gates={"door": ManualGate(is_open=False)})
    queue = BlockingQueue(store)
    queue.hold(queue.get_tasks()[0].id)
    queue.close()
    with pytest.raises(QueueStateError, match="held"):
        run(gated_size.bind(folder / "a"), store, gates={"door": ManualGate()})


@task(cache=True, requires=["door"])
def gated_size(file: Path) -> int:
    return len(file.read_text())


def test_a_step_of_the_root_is_not_repeated(store, folder):
    """S30.4."""
    fail(sizes_after_step.bind(folder), store, "bb")
    assert run(sizes_after_step.bind(folder), store) == [1, 2]
    assert world.taken() == ["bb"]


def test_another_call_replaces_a_run_that_has_nothing_to_lose(store, folder):
    """S30.5: neither a failed task nor a cached one is work that would be forgotten."""
    fail(each.bind(["a"]), store, "a")
    fail(sizes.bind(folder), store, "bb")
    assert run(upper.bind("b"), store) == "B"


@pytest.mark.parametrize(
    ("call", "kept"),
    [(each.bind(["a", "b"]), "1 completed task"), (with_step.bind("b"), "its finished steps")],
)
def test_another_call_is_refused_if_work_would_be_forgotten(store, call, kept):
    """S30.5: the run can still be finished afterwards."""
    fail(call, store, "b")
    with pytest.raises(
        QueueStateError, match=f"another call: .*forget {kept}.*again.*fresh=True.*another file"
    ):
        run(upper.bind("c"), store)
    run(call, store)
    assert world.taken() == ["b"]


def test_the_same_call_in_another_folder_is_another_run(store, folder, monkeypatch):
    """S30.2, S30.5."""
    fail(each.bind(["a", "b"]), store, "b")
    monkeypatch.chdir(folder)
    with pytest.raises(QueueStateError) as raised:
        run(each.bind(["a", "b"]), store)
    assert f"in another working directory, {Path.cwd().parent}. " in str(raised.value)


def test_a_call_that_cannot_be_stored_leaves_the_last_run(store):
    """S30.2."""
    fail(each.bind(["a", "b"]), store, "b")
    with pytest.raises(PayloadError):
        run(upper.bind(object()), store, fresh=True)
    run(each.bind(["a", "b"]), store)
    assert world.taken() == ["b"]


def test_an_encrypted_run_goes_on_after_a_rotation_and_shows_no_argument():
    """S30.2, S30.3, S30.12: the file has neither the arguments nor a digest of them."""
    old, new = new_key(), new_key()
    call = join.bind([upper.bind("telltale").output, number.bind(4711).output])
    error = fail(call, "run.db", "4711", encryption=Keys([old]))
    assert "4711" not in "".join(error.__notes__).replace(error.cause.id[-8:], "")
    assert b"telltale" not in Path("run.db").read_bytes()
    assert b"durable_queue.r" not in Path("run.db").read_bytes()
    with BlockingQueue(SqliteQueueStorage("run.db"), encryption=Keys([new, old])) as queue:
        queue.reencrypt()
    assert run(call, "run.db", encryption=Keys([new])) == "TELLTALE 4711"
    assert world.taken() == ["4711", "join"]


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


@task(requires=["door"])
def gated_join(words: list[str]) -> str:
    return " ".join(words)


@task
def number(value: int) -> str:
    world.enter(str(value))
    return str(value)
