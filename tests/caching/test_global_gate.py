"""A gate leads to the running queue, whose files are no input of a cached function."""

import pytest

from durable_queue import ManualGate, run, task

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
