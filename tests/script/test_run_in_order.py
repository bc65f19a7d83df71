"""A second start keeps the order of the tasks that it has spawned with `in_order`."""

import pytest

from durable_queue import TaskContext, TaskFailedError, run, task

pytestmark = pytest.mark.medium


def test_the_next_run_repeats_only_the_calls_that_were_not_passed(tmp_path):
    """S32.5."""
    calls = []

    @task
    def send(text: str) -> None:
        calls.append(text)
        if text != "b" and calls.count(text) == 1:
            raise OSError(text)

    @task
    def main() -> None:
        for text in "abcd":
            TaskContext.current().spawn(send.bind(text), group="item", in_order="skip_failed")

    for _ in range(2):
        with pytest.raises(TaskFailedError, match="with in_order is not repeated"):
            run(main.bind(), tmp_path / "run.db", tasks=[main, send])

    assert "".join(calls) == "abcdcd"


def test_a_strict_failure_ends_the_run_and_the_next_run_goes_on_there(tmp_path):
    """S32.12."""
    calls = []

    @task
    def send(text: str) -> None:
        calls.append(text)
        if text == "b" and calls.count(text) == 1:
            raise OSError(text)

    @task
    def main() -> None:
        for text in "abc":
            TaskContext.current().spawn(send.bind(text), group="item", in_order="strict")

    with pytest.raises(TaskFailedError, match="OSError"):
        run(main.bind(), tmp_path / "run.db", tasks=[main, send])
    run(main.bind(), tmp_path / "run.db", tasks=[main, send])

    assert "".join(calls) == "abbc"
