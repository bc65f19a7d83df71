"""Release 0.6.0 knows nothing of `in_order`, so it has to leave such tasks alone."""

import pytest

from tests.compat.releases import run_program

pytestmark = pytest.mark.slow


def test_0_6_0_runs_only_the_other_tasks_and_this_release_runs_the_rest(source_of, new_store):
    """S32.1, C21.1."""
    address = new_store()

    def call(release, *commands):
        return run_program("ordered_program.py", source_of(release), address, [], *commands)

    assert call("this", "leave_work")["leave_work"] == ["waiting", "running", "pending"]
    call("this", "append")

    # The child of a front is a plain task.
    assert sorted(call("0.6.0", "work")["work"]) == ["parent 1", "waiting 0"]

    calls, statuses = call("this", "work", "statuses").values()
    assert statuses == ["completed"]
    for group, numbers in {"parent": "2", "running": "12", "pending": "12", "waiting": "123"}.items():
        assert [text[-1] for text in calls if text.startswith(group)] == list(numbers)
