"""The earlier releases that have this schema share a file with small pages."""

from contextlib import closing

import pytest

from durable_queue import TaskStatus
from tests.compat.consuming_program import queue_at, upload
from tests.compat.releases import run_program
from tests.helpers.earlier_releases import packages_of
from tests.helpers.waiting import DEADLINE
from tests.storage.sqlite.support import execute

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("commit", ["2c04459", "75df17a1"])
def test_an_earlier_release_consumes_a_file_that_this_one_has_made(tmp_path, commit):
    """S10.14."""
    file = str(tmp_path / "queue.db")
    with closing(queue_at(file, "")) as queue:
        first = queue.enqueue(upload.bind("x" * 100_000))

        def add_and_wait():
            queue.wait(queue.enqueue(upload.bind("meanwhile"), depends_on=[first]), timeout=DEADLINE)

        run_program("consuming_program.py", packages_of(commit), file, [], "wait", meanwhile=add_and_wait)

        assert queue.counts()[TaskStatus.COMPLETED] == 2
    assert execute(file, "SELECT * FROM pragma_page_size, pragma_integrity_check") == [(1024, "ok")]
