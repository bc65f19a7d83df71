"""With keys, a handler sees plain data and stores none, wherever it runs."""

from pathlib import Path

from durable_queue import BlockingQueue
from durable_queue.encryption import Keys
from durable_queue_sqlite import SqliteQueueStorage
from tests.core.engine.common import assert_task
from tests.encryption.support import NEW, OLD, OTHER, SECRET, both, files_with_secret
from tests.processes.every_place import cached, cases
from tests.processes.every_place.conftest import LONG, only_in
from tests.processes.every_place.functions import as_coroutine
from tests.sqlite.support import execute

QUEUE_OPTIONS = {"encryption": both}
KEEPS_RELAY_OFF = True


def test_a_handler_reads_the_results_of_its_dependencies(place):
    """S27.3."""
    source = place.run(cases.give, SECRET)

    assert place.run(cases.read, "dependency_results", depends_on=[source.id]).result == [SECRET]
    assert files_with_secret(Path(place.file).parent) == []


def test_the_result_of_a_marker_is_encrypted_and_found_again(place):
    """S27.3, S17.2."""
    place.run(cases.mark, place.file, "return", idempotency_key="k")

    [(stored,)] = execute(place.file, "SELECT result FROM completion_markers WHERE idempotency_key = 'k'")
    assert stored.startswith('{"$encrypted":')
    assert_task(place.run(cases.give, "other", idempotency_key="k"), "completed", skipped=True, result="paid")


def test_an_entry_of_the_cache_is_encrypted_and_found_again(place, tmp_path):
    """S29.10."""
    handler = as_coroutine(cached.shout) if place.name == "coroutine" else cached.shout
    place.queue.register(handler, run_in=place.run_in, replace=True)
    call = cached.shout.bind(str(tmp_path / "calls"), SECRET)
    place.wait(place.queue.enqueue(call))

    assert_task(place.wait(place.queue.enqueue(call)), "completed", skipped=True, result=SECRET.upper())
    assert files_with_secret(Path(place.file).parent) == []


def test_the_second_of_two_racing_attempts_gets_the_plain_result_of_the_first(place, tmp_path):
    """S27.3, S17.4."""
    late = place.begin(cases.mark_late, place.file, tmp_path / "go", idempotency_key="race")
    cipher = both._cipher.for_marker("case", "race")
    stored = cipher.encrypt('"first"')
    execute(place.file, f"INSERT INTO completion_markers VALUES ('case', 'race', 'first', 0, '{stored}')")

    (tmp_path / "go").touch()

    assert_task(place.wait(late), "completed", skipped=True, result="first")


@only_in("dask")
def test_a_call_that_outlasts_a_rotation_runs_again_with_the_new_key(place, tmp_path):
    """S27.7: its marker would have the older key."""
    task_id = place.begin(cases.mark_late, place.file, tmp_path / "go")
    place.queue.stop()
    storage = SqliteQueueStorage(place.file, synchronous="NORMAL")
    with BlockingQueue(storage, encryption=Keys([OTHER, NEW, OLD])) as queue:
        queue.register(cases.Case, cases.as_function, run_in=type(place.run_in)(place.cluster.address))
        queue.reencrypt()

        (tmp_path / "go").touch()

        assert_task(queue.wait(task_id, timeout=LONG), "completed", result="paid", attempts=1)
    # For the queue of this place.
    with BlockingQueue(SqliteQueueStorage(place.file), encryption=Keys([NEW, OTHER])) as queue:
        queue.reencrypt()
