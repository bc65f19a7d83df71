"""`process_initializer`, with real processes."""

import os
from functools import partial
from pathlib import Path

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, TaskFailedError, task

pytestmark = [pytest.mark.medium, pytest.mark.slow]

FOLDER_AT_IMPORT = Path.cwd().name


@task(run_in="process")
def folder_at_import() -> str:
    return FOLDER_AT_IMPORT


def results(initializer):
    with BlockingQueue(
        MemoryQueueStorage(), tasks=[folder_at_import], process_initializer=initializer
    ) as queue:
        return [queue.result(queue.enqueue(folder_at_import.bind())) for _ in range(2)]


def test_it_runs_before_the_import_of_the_function(tmp_path):
    """S21.10."""
    assert results(partial(os.chdir, tmp_path)) == [tmp_path.name] * 2


def test_it_runs_once_in_each_process_and_its_error_fails_the_attempt(tmp_path):
    """S21.10."""
    works_once = (tmp_path / "made").mkdir
    assert results(works_once) == [FOLDER_AT_IMPORT] * 2
    with pytest.raises(TaskFailedError) as raised:
        results(works_once)
    assert "FileExistsError" in str(raised.value.__cause__)


def test_one_that_no_process_can_import_is_refused():
    with pytest.raises(TypeError, match=r"imports the process_initializer .* is local or a lambda"):
        results(lambda: None)
