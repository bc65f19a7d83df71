"""A few stories of programs that read files; ``make torture ONLY=cache`` plays many more.

The seeds are chosen for what happens in their stories, so a change of the generator may call for other seeds.
"""

import pytest

from durable_queue._cache.reads import kept, trace
from tests.generated.cached_programs.reads import stories
from tests.generated.cached_programs.stories import Mix, find_differences

pytestmark = pytest.mark.slow

_OF_KEEPERS = {"calls with a keeper after an edit", "edits of a kept file in a long-lived process"}
_inherit = trace.Trace._inherit


@pytest.mark.parametrize(
    ("seed", "happenings"),
    [
        (61, {"hits after an edit for another row", "such hits in a batch", "new times for all files"}),
        (469, _OF_KEEPERS),
        (15, _OF_KEEPERS),
        (8, _OF_KEEPERS),
        (11, _OF_KEEPERS),
    ],
    ids=["no keeper", "one kept file", "a keeper of two functions", "a kept glob", "Jinja"],
)
def test_each_result_is_that_of_the_plain_call_and_no_call_is_needless(seed, happenings):
    """S29.3, S29.6, S29.27, S29.28."""
    reports, counts = find_differences([seed], Mix(runs=6), stories.ReadsStory)

    assert not reports, reports[0].text
    assert set(+counts) >= {*happenings, "rounds without a call"}


@pytest.mark.parametrize(
    ("owner", "name", "replacement", "seed", "kind"),
    [
        (kept, "inherited_by", lambda *_: [], 469, stories.OUTDATED),
        (trace.Trace, "_inherit", lambda *given: (_inherit(*given)[0], False), 469, stories.OUTDATED),
        (
            trace.Trace,
            "_inherit",
            lambda _, read: (read.found.as_unknown(), False),
            469,
            stories.KEEPS_MISSING,
        ),
        (trace, "owners_of", lambda *_: {}, 5, stories.OTHER_ROW),
    ],
    ids=[
        "nothing is inherited",
        "a new process takes an outdated result",
        "a kept file never fits",
        "all items of a batch have all files",
    ],
)
@pytest.mark.long_after_first
def test_a_sabotaged_record_of_reads_is_found(monkeypatch, owner, name, replacement, seed, kind):
    monkeypatch.setattr(owner, name, replacement)

    reports, _counts = find_differences([seed], Mix(runs=6), stories.ReadsStory)

    assert [one.kind for one in reports] == [kind]
