"""A function with ``cache=True`` is skipped and remembered by the same rules wherever it runs."""

import subprocess
from datetime import timedelta

import pytest

from durable_queue import TaskHandedOff, TaskStatus
from tests.core.engine.common import assert_task
from tests.helpers.waiting import until
from tests.processes.every_place import cached
from tests.processes.every_place.conftest import LONG, only_in
from tests.processes.every_place.functions import as_coroutine

pytestmark = pytest.mark.medium

# A coroutine that waits without `await` would block the queue.
plain = only_in("thread", "process", "dask")


class Program:
    """Calls the cached functions in one place, with files of its own."""

    def __init__(self, place, folder):
        self._place, self.queue = place, place.queue
        self.calls, self.source, self.go_on = folder / "calls", folder / "source", folder / "go on"
        self.calls.touch()
        self.source.write_text("old")
        for function in cached.ALL:
            handler = as_coroutine(function) if place.name == "coroutine" else function
            self.queue.register(handler, run_in=place.run_in, replace=True)

    @property
    def count(self):
        return len(self.calls.read_text().splitlines())

    def bind(self, function, *arguments):
        return function.bind(str(self.calls), *arguments)

    def run(self, function, *arguments, **options):
        """Return the final record of a call."""
        return self._place.wait(self.queue.enqueue(self.bind(function, *arguments), group="test", **options))

    def begin_reading(self):
        """Return the id of a call of `read_slowly` once it has read the source."""
        task_id = self.queue.enqueue(
            self.bind(cached.read_slowly, self.source, str(self.go_on)), group="test"
        )
        until(lambda: self.queue.progress_of(task_id))
        return task_id

    def read_again(self):
        return self.run(cached.read_slowly, self.source, str(self.go_on))


@pytest.fixture
def program(place, tmp_path):
    return Program(place, tmp_path)


def test_a_hit_is_skipped_and_has_the_typed_result(program, tmp_path):
    """S29.1."""
    first, second = (program.run(cached.copy, program.source, str(tmp_path / "copy")) for _ in range(2))

    assert (first.skipped, second.skipped, program.count) == (False, True, 1)
    assert program.queue.result(second.id) == cached.Copy(tmp_path / "copy", {"old"})


def test_a_changed_file_is_a_miss_and_its_new_result_is_remembered(program):
    """S29.3, S29.8."""
    program.run(cached.read, program.source)

    program.source.write_text("longer")

    assert_task(program.run(cached.read, program.source), "completed", result="longer", skipped=False)
    assert_task(program.run(cached.read, program.source), "completed", result="longer", skipped=True)


def test_a_returned_file_that_was_deleted_is_made_again(program, tmp_path):
    """S29.3."""
    target = tmp_path / "copy"
    program.run(cached.copy, program.source, str(target))

    target.unlink()

    assert_task(program.run(cached.copy, program.source, str(target)), "completed", skipped=False)
    assert target.read_text() == "old"


def test_a_call_is_skipped_if_its_input_comes_out_the_same(program):
    """S29.1."""
    program.run(cached.shout, program.bind(cached.read, program.source).output)
    program.queue.forget(program.bind(cached.read, program.source))

    task = program.run(cached.shout, program.bind(cached.read, program.source).output)

    assert_task(task, "completed", result="OLD", skipped=True)
    assert program.count == 3


@pytest.mark.parametrize(("ending", "calls"), [("return", 1), ("failure", 2), ("spawn", 2), ("output", 2)])
def test_only_a_plain_return_is_remembered(program, ending, calls):
    """S29.7."""
    results = [program.run(cached.ending_with, ending).result for _ in range(2)]
    program.queue.wait_group("test", timeout=LONG)

    assert results == [None if ending == "failure" else "A"] * 2
    assert program.count == calls


def test_ordinary_code_gets_no_warning(program, caplog):
    """S29.17: neither does a cached function that calls another one plainly."""
    for function, arguments in (cached.read, [program.source]), (cached.shout_twice, []):
        assert [program.run(function, *arguments).skipped for _ in range(2)] == [False, True]

    assert [text for text in caplog.messages if "cache" in text] == []


@plain
def test_an_equal_call_waits_for_the_one_that_runs(place, program):
    """S29.13."""
    first = program.begin_reading()
    call = program.bind(cached.read_slowly, program.source, str(program.go_on))
    second = program.queue.enqueue(call, group="test")
    until(lambda: program.queue.get_task(second).status is TaskStatus.RUNNING)

    program.go_on.touch()

    assert [(task.result, task.skipped) for task in map(place.wait, (first, second))] == [
        ("old", False),
        ("old", True),
    ]
    assert program.count == 1


@plain
def test_a_call_that_is_forgotten_while_it_runs_stores_only_its_own_result(place, program):
    """S29.25."""

    def has_hit(version):
        program.queue.register(cached.read_slowly, run_in=place.run_in, version=version, replace=True)
        return program.read_again().skipped

    program.go_on.touch()
    assert not has_hit(version=1)
    program.go_on.unlink()
    program.queue.register(cached.read_slowly, run_in=place.run_in, version=2, replace=True)
    running = program.begin_reading()

    assert program.queue.forget(program.bind(cached.read_slowly, program.source, str(program.go_on))) == 1
    program.go_on.touch()
    place.wait(running)

    assert [has_hit(version) for version in (2, 1, 2)] == [True, False, True]


@only_in("dask")
def test_a_stop_does_not_wait_for_the_cluster_because_of_an_equal_call(place, program):
    """S29.13."""
    first = program.begin_reading()
    call = program.bind(cached.read_slowly, program.source, str(program.go_on))
    second = program.queue.enqueue(call, group="test")
    until(lambda: program.queue.get_task(second).status is TaskStatus.RUNNING)

    program.queue.stop(grace=timedelta(hours=1))

    assert_task(program.queue.get_task(second), "pending", attempts=0)
    program.go_on.touch()
    program.queue.start()
    assert [task.result for task in map(place.wait, (first, second))] == ["old", "old"]


def test_cache_by_skips_a_call_with_the_same_value(program, caplog):
    """S29.21, S29.22."""
    first = program.run(cached.send, "ADA")
    program.go_on.touch()

    second = program.run(cached.send, "ADA", str(program.go_on))

    assert [(one.result, one.skipped) for one in (first, second)] == [
        ("sent to ADA", False),
        ("sent to ADA", True),
    ]
    assert (program.count, caplog.messages) == (1, [])


def test_with_cache_by_a_returned_output_gets_a_warning(program, caplog):
    """S29.22."""
    program.run(cached.send_and_shout)

    assert caplog.text.count("cache_by does not remember") == 1


def test_with_cache_by_a_result_that_cannot_be_stored_warns_of_the_repeat(program):
    """S29.22."""
    failed = program.run(cached.send_with_wrong_result)

    assert (failed.status, program.count) == (TaskStatus.FAILED, 1)
    assert "another run would repeat its effect" in failed.last_failure.error


@plain
def test_with_cache_by_an_equal_call_waits_for_the_one_that_runs(place, program):
    """S29.13, S29.21."""
    first = program.queue.enqueue(program.bind(cached.send, "ada", str(program.go_on)), group="test")
    until(lambda: program.queue.progress_of(first))
    second = program.queue.enqueue(program.bind(cached.send, "ada"), group="test")
    until(lambda: program.queue.get_task(second).status is TaskStatus.RUNNING)

    program.go_on.touch()

    assert ([place.wait(one).skipped for one in (first, second)], program.count) == ([False, True], 1)


@only_in("thread", "process")
def test_with_cache_by_a_call_that_returns_after_a_cancel_is_remembered(place, program):
    """S29.22."""
    first = program.queue.enqueue(program.bind(cached.send, "ada", str(program.go_on)), group="test")
    until(lambda: program.queue.progress_of(first))

    program.queue.cancel(first, force=False)
    program.go_on.touch()

    assert_task(place.wait(first), "completed")
    assert program.run(cached.send, "ada").skipped


def test_a_function_that_reads_its_metadata_is_warned_of(program, caplog):
    assert program.run(cached.for_tenant, metadata={"tenant": "a"}).result == "a"

    assert caplog.text.count("'for_tenant' reads the metadata of its task") == 1


@plain
def test_a_function_that_reads_its_dependencies_is_not_cached(program):
    """S29.7."""
    other = program.run(cached.shout, "a")

    assert [program.run(cached.count_dependencies, depends_on=ids).result for ids in ([], [other.id])] == [
        0,
        1,
    ]


def test_a_plain_call_in_an_uncached_task_is_warned_of(program, caplog):
    assert [program.run(cached.shout_plainly).result for _ in range(2)] == ["A", "A"]

    assert caplog.text.count("'shout_plainly' calls the cached function shout plainly") == 1


@plain
def test_a_file_that_changes_during_the_call_is_read_again(program):
    """S29.6."""
    task_id = program.begin_reading()

    program.source.write_text("longer")
    program.go_on.touch()

    assert program.queue.result(task_id, timeout=LONG) == "old"
    assert program.read_again().result == "longer"


@plain
def test_what_a_cancelled_call_returns_is_not_remembered(place, program):
    """S29.7."""
    task_id = program.begin_reading()

    program.queue.cancel(task_id, force=False)
    place.wait(task_id)
    program.go_on.touch()

    assert_task(program.read_again(), "completed", result="old", skipped=False)


@only_in("dask")
def test_a_call_that_outlasts_its_queue_gives_no_stale_result(program, caplog):
    """S29.3, S29.7: the file changes while no queue runs."""
    task_id = program.begin_reading()
    program.queue.stop()
    program.source.write_text("longer")
    program.queue.start()

    program.go_on.touch()

    assert program.queue.result(task_id, timeout=LONG) == "old"
    assert "is not cached, because the call went to a cluster before" in caplog.text
    assert program.read_again().result == "longer"


@only_in("process")
def test_hits_start_no_process(program, monkeypatch):
    """S29.1: neither a task that is ready at once, nor one that takes an output."""
    program.run(cached.shout, program.bind(cached.read, program.source).output)
    program.queue.stop()
    started, start = [], subprocess.Popen.__init__

    def note_and_start(self, command, **options):
        started.append(command)
        start(self, command, **options)

    monkeypatch.setattr(subprocess.Popen, "__init__", note_and_start)
    program.queue.start()

    assert program.run(cached.shout, program.bind(cached.read, program.source).output).skipped
    assert started == []
    assert not program.run(cached.shout, "other").skipped
    assert started != []


@only_in("dask")
def test_hits_are_not_sent_to_the_cluster(program):
    """S29.1: neither a task that is ready at once, nor one that takes an output."""
    handed_off = []
    for _ in range(2):
        with program.queue.subscribe(TaskHandedOff) as events:
            program.run(cached.shout, program.bind(cached.read, program.source).output)
            handed_off.append(len(events.take()))

    assert handed_off == [2, 0]


@only_in("coroutine", "thread", "process")
def test_a_file_with_a_computed_name_counts_by_its_contents(program):
    """S29.27."""

    def answer():
        task = program.run(cached.read_beside, "source")
        return task.result, task.skipped

    assert answer() == ("old", False)
    program.source.write_text("old")
    assert answer() == ("old", True)
    program.source.write_text("new")
    assert answer() == ("new", False)


@only_in("coroutine", "thread", "process")
def test_a_call_whose_subprocess_has_failed_unnoticed_is_not_cached(program):
    """S29.7."""
    assert [program.run(cached.ignore_status).skipped for _ in range(2)] == [False, False]
