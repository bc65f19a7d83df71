"""What the next `run` does with a task that a stop has cut off, or that somebody has cancelled."""

import asyncio
import threading
from contextlib import closing

import pytest

from durable_queue import BlockingQueue, TaskFailedError, TaskStatus, run, task
from tests.script import world
from tests.script.functions import sentence


@pytest.mark.medium
def test_a_function_that_must_not_run_twice_is_not_called_again(store):
    """S7.11, S30.14."""
    calls, has_begun = [], threading.Event()

    @task(rerun_interrupted=False)
    async def charge() -> None:
        calls.append("charge")
        if not has_begun.is_set():
            has_begun.set()
            await asyncio.Event().wait()

    def press_ctrl_c(counts):
        if counts[TaskStatus.RUNNING]:
            has_begun.wait()
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(charge.bind(), store, tasks=[charge], progress=press_ctrl_c, stop_grace=0)
    with pytest.raises(TaskFailedError, match="Running the script again is not enough"):
        run(charge.bind(), store, tasks=[charge])

    assert calls == ["charge"]


def test_the_next_start_runs_a_call_whose_cancel_lasts(store):
    """S6.11: that call gets a new task."""
    world.broken.add("a")
    with pytest.raises(TaskFailedError):
        run(sentence.bind(["a", "b"], []), store)
    world.broken.clear()
    with closing(BlockingQueue(store)) as queue:
        [joining] = queue.get_tasks(status=TaskStatus.CANCELLED)
        queue.cancel(joining.id)

    assert run(sentence.bind(["a", "b"], []), store) == "A B"
