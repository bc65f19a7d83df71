"""What the next `run` does with a task that a stop has cut off."""

import asyncio
import threading

import pytest

from durable_queue import TaskFailedError, TaskStatus, run, task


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
