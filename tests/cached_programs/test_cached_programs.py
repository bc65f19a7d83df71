"""A few stories of cached programs; ``make torture ONLY=cache`` plays many more."""

import pytest

from durable_queue._caching import states
from tests.cached_programs.stories import find_differences

pytestmark = pytest.mark.slow


def test_an_edited_script_gives_what_the_plain_program_gives():
    """S29.1, S29.2, S29.3, S29.4, S29.5, S29.7, S30.2, S30.3, S30.4, S30.5: also after a kill or a failure."""
    reports, counts = find_differences([10, 14, 30], share_of_processes=0.1)

    assert not reports, reports[0]
    assert set(+counts) >= {"runs", "calls", "hits", "kills", "failures", "continued", "refusals"}


def test_a_cache_that_ignores_files_is_found(monkeypatch):
    monkeypatch.setattr(states, "are_unchanged", lambda _states: True)

    [report], _counts = find_differences([10], share_of_processes=0)

    assert report.startswith(("seed 10: the result", "seed 10: the file"))
