"""A gate leads to the running queue, whose files are no input of a cached function."""

import pytest

from durable_queue import BlockingQueue, ManualGate, run, task

gate = ManualGate()


@task(cache=True, requires={"api"})
def ask(status: int) -> int:
    print("asked")
    if status == 429:
        gate.close()
    return status


@pytest.mark.medium
def test_a_function_that_may_close_its_gate_is_called_once(tmp_path, capsys):
    for _ in range(3):
        assert run(ask.bind(200), tmp_path / "run.db", gates={"api": gate}) == 200

    assert capsys.readouterr().out == "asked\n"


@pytest.mark.medium
def test_a_function_that_may_pause_its_queue_is_called_once(tmp_path, capsys):
    @task(cache=True)
    def fetch(status: int) -> int:
        print("fetched")
        if status == 429:
            queue.pause()
        return status

    for _ in range(3):
        with BlockingQueue(tmp_path / "q.db", tasks=[fetch]) as queue:
            queue.wait(queue.enqueue(fetch.bind(200)))

    assert capsys.readouterr().out == "fetched\n"
