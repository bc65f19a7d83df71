"""A few stories; the torture stage `script` has many."""

import pytest

from tests.generated.second_runs.story import play

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(14, 22))
def test_a_killed_and_edited_script_repeats_no_effect_and_leaves_out_no_row(seed, tmp_path):
    """S30.2, S30.3, S30.4, S30.5, S30.14, S30.17."""
    assert play(seed, tmp_path).total() > 1
