"""The processes of a Django site overlap in a deployment, so the releases since 0.6.0 run each other's tasks."""

import pytest

from tests.compat.releases import BOTH_WAYS, run_program

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.mark.parametrize(("view", "worker"), BOTH_WAYS)
def test_one_release_enqueues_and_the_other_runs(source_of, tmp_path, view, worker):
    def call(release, command):
        return run_program("django_program.py", source_of(release), tmp_path / "q.db", [], command)[command]

    metadata = {"django.queue_name": "mail", "django.run_after": "2020-01-01T00:00:00+00:00"}
    assert call(view, "enqueue") == [
        ["site_tasks.greet", {"args": ["ada"], "kwargs": {"times": 2}}, metadata, "mail"],
        ["site_tasks.fail", {"args": [], "kwargs": {}}, {"django.queue_name": "default"}, None],
    ]
    assert call(worker, "work") == [["site_tasks.clean", "django:site_tasks.clean"]]
    assert call(view, "results") == [
        [["ada", "ada"], 3, "mail", 2020],
        ["FAILED", "builtins.KeyError", "builtins.KeyError"],
    ]
