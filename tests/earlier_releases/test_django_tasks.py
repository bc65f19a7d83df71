"""The tasks that a Django site has enqueued with an earlier release run with this one."""

import pytest

from tests.earlier_releases.releases import run_program, since

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.mark.parametrize("release", since("0.6.0"))
def test_its_tasks_run_and_give_their_results(source_of, tmp_path, release):
    def call(release, command):
        return run_program("django_program.py", source_of(release), tmp_path / "q.db", [], command)[command]

    metadata = {"django.queue_name": "mail", "django.run_after": "2020-01-01T00:00:00+00:00"}
    assert call(release, "enqueue") == [
        ["site_tasks.greet", {"args": ["ada"], "kwargs": {"times": 2}}, metadata, "mail"],
        ["site_tasks.fail", {"args": [], "kwargs": {}}, {"django.queue_name": "default"}, None],
    ]
    assert call("this", "work") == [["site_tasks.clean", "django:site_tasks.clean"]]
    assert call("this", "results") == [
        [["ada", "ada"], 3, "mail", 2020],
        ["FAILED", "builtins.KeyError", "builtins.KeyError"],
    ]
