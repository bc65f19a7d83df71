"""A consumer of release 0.5.0 knows neither `replace` nor `reschedule`."""

from contextlib import closing

import pytest

from durable_queue import QueueStateError
from durable_queue.encryption import new_key
from tests.compat.consuming_program import queue_at, upload
from tests.compat.releases import run_program

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("keys", [[], [new_key()]], ids=["plain", "encrypted"])
def test_both_requests_are_refused_and_nothing_is_stored(source_of, new_store, keys):
    """S19.3."""
    address = new_store()

    def ask():
        with closing(queue_at(address, ",".join(keys))) as queue:
            task_id = queue.enqueue(upload.bind("old"), deduplication_key="taken", delay=3600)
            before = queue.get_tasks()
            for key in "taken", "free":
                with pytest.raises(
                    QueueStateError, match=r"to replace, so nothing was changed.*same version"
                ):
                    queue.enqueue(upload.bind("new"), deduplication_key=key, replace=True)
            with pytest.raises(QueueStateError, match=r"to reschedule, so nothing was changed.*same version"):
                queue.reschedule(task_id, delay=0, priority=1)
            assert queue.get_tasks() == before

    run_program("consuming_program.py", source_of("0.5.0"), address, keys, "wait", meanwhile=ask)
