"""A few stories of cached programs; ``make torture ONLY=cache`` plays many more.

The seeds are chosen for what happens in their stories. Each test checks that this still happens, so a change of the
generator may call for other seeds.
"""

import os

import pytest

from tests.generated.cached_programs import history
from tests.generated.cached_programs.billing import laws
from tests.generated.cached_programs.billing.stories import BillingStory
from tests.generated.cached_programs.judging import NOT_REFUSED
from tests.generated.cached_programs.stories import Mix, find_differences


def play(seed, mix, kind_of_story=None):
    """Return the names of what has happened in a story, which must not go wrong."""
    reports, counts = find_differences([seed], mix, kind_of_story)
    assert not reports, reports[0].text
    return set(+counts)


def test_an_undone_edit_costs_nothing_and_each_repeated_call_has_its_reason():
    """S29.3, S29.4, S29.5, S29.8, S29.11: files count by their contents, and each line names what has changed."""
    assert play(13, Mix(runs=4)) >= {
        "hits after an undone edit of a file",
        "hits on a third result",
        "lines that a function runs again",
        "lines that a function goes back",
        "lines that name the file of a call",
    }


def test_equal_calls_run_once_and_arguments_keep_old_results():
    """S29.1, S29.12, S29.13: with ``cache="arguments"``, a call takes the result that differs in the fewest names."""
    assert play(17, Mix(runs=4)) >= {"equal calls that ran once", "old results for arguments", "silent runs"}


def test_an_object_that_cannot_be_compared_is_refused_until_there_is_a_version():
    """S29.5: the error names the object. With a version, it is for the user to notice a change."""
    assert play(35, Mix(runs=4)) >= {"calls refused for an uncompared object", "old results under a version"}


@pytest.mark.slow
def test_a_start_is_refused_until_its_changes_are_accepted():
    """S30.3, S30.5, S30.13: no settled call is repeated."""
    assert play(99, Mix(runs=4)) >= {"refusals", "accepted changes", "settled calls"}


@pytest.mark.slow
def test_a_run_names_the_calls_that_it_drops():
    """S30.19: the root makes fewer calls of an uncached function than the last start had left unfinished."""
    assert "runs that named dropped calls" in play(2, Mix(runs=4))


@pytest.mark.slow
def test_the_law_holds_after_a_kill():
    """S29.7, S30.2, S30.3, S30.13: a real process is killed, and later starts take its finished calls."""
    assert play(33, Mix(runs=4, processes=0.3)) >= {"kills", "settled calls", "hits"}


@pytest.mark.slow
def test_a_root_with_other_arguments_is_refused():
    """S30.5: the unfinished run has a settled call."""
    assert "refusals of another run" in play(16, Mix(runs=4))


@pytest.mark.slow
def test_the_law_holds_in_a_pool():
    """S29.13, S29.17: a pool process lacks a global that the main block has set, and the log names that global."""
    assert play(500, Mix(runs=2, pools=1)) >= {"calls in a pool", "named causes of wrong results", "hits"}


_REPEATED = "a call is repeated although its result is kept"
_IS_SETTLED = "_script.history.collecting.Collector._is_settled"
_RIVAL_OF = "_script.history.matching.Matching.rival_of"
_KEPT_KEY = "_script.history.collecting.effect_key"


def _with_another_file(function, _path):
    return f"{function} runs again where a file has changed, beginning with another."


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "replacement", "seed", "kind"),
    [
        ("_cache.states.is_unchanged", lambda *_, **__: True, 13, "a result that is out of date is taken"),
        ("_cache.entries.MOST_RESULTS", 2, 13, _REPEATED),
        ("_cache.cache._may_fit_again", lambda *_: False, 13, _REPEATED),
        ("_cache.states._different", lambda now, _then: list(now)[1:], 13, "a line with a wrong reason"),
        ("_cache.reports.Reports.missed", lambda *_: None, 13, "no line says that a function runs again"),
        ("_cache.sentences.own_file_has_changed", _with_another_file, 13, "a line with a wrong file"),
        ("_cache.calls.CachedCall.is_refused", False, 35, NOT_REFUSED),
        ("_cache.equal_calls.Turns.is_taken", lambda *_: False, 17, "equal calls have both run"),
        (_IS_SETTLED, lambda *_: False, 2, history.REPEATED),
        (_RIVAL_OF, lambda *_: None, 94, history.RUNS_BEFORE_REFUSAL),
        ("_script.history.matching.Matching.dropped", lambda *_: {}, 2, history.DROPPED),
    ],
    ids=[
        "files",
        "two results",
        "one result for all inputs",
        "wrong names",
        "no reason",
        "wrong file",
        "no refusal",
        "no turns",
        "nothing settled",
        "no new calls",
        "silent drop",
    ],
)
@pytest.mark.long_after_first
def test_a_sabotaged_library_is_found(monkeypatch, name, replacement, seed, kind):
    monkeypatch.setattr(f"durable_queue.{name}", replacement)

    reports, _counts = find_differences([seed], Mix(runs=4))

    assert [one.kind for one in reports] == [kind]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "happenings"),
    [
        (4, {"kept keys of equal payments", "fresh runs after unfinished ones"}),
        (15, {"kept keys of settle", "keys that were kept twice", "hits", "settled payments"}),
        (16, {"explicit keys", "refusals"}),
    ],
    ids=["equal payments", "cache_by", "refusal"],
)
def test_no_mail_is_sent_twice_and_no_payment_gets_a_second_key(seed, happenings):
    """S29.21, S30.3, S30.5, S30.17: answers get lost, and the script is edited between its runs."""
    assert play(seed, Mix(runs=5), BillingStory) >= happenings


@pytest.mark.slow
@pytest.mark.skipif(os.name != "posix", reason="a process cannot send itself Ctrl+C")
def test_mails_and_keys_outlast_a_kill_and_ctrl_c():
    """S29.21, S29.22, S30.17."""
    happenings = {"endings by kill", "endings by Ctrl+C", "hits", "kept keys of charge"}

    assert play(0, Mix(runs=5, processes=0.15), BillingStory) >= happenings


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "replacement", "seed", "kind"),
    [
        ("_cache.calls.entry_name", lambda *_: os.urandom(16).hex(), 15, laws.REPEATED),
        ("_cache.calls.comparable_json", lambda *_: 0, 1, laws.NOT_SENT),
        (_IS_SETTLED, lambda *_: False, 6, laws.PAID_AGAIN),
        (_RIVAL_OF, lambda *_: None, 16, history.NEW_CALL_RUNS),
        (_KEPT_KEY, lambda _: os.urandom(16).hex(), 4, laws.SECOND_KEY),
        (_KEPT_KEY, lambda task: task.type, 4, laws.SHARED_KEY),
        (
            "_core.engine.handlers.context.effect_key",
            lambda task: f"{task.sequence} {task.payload_text}",
            1,
            laws.OLD_KEY,
        ),
    ],
    ids=[
        "no hits",
        "one value",
        "nothing settled",
        "no new calls",
        "no kept keys",
        "one key for equal calls",
        "the same keys in each run",
    ],
)
def test_a_library_that_repeats_or_drops_an_effect_is_found(monkeypatch, name, replacement, seed, kind):
    monkeypatch.setattr(f"durable_queue.{name}", replacement)

    reports, _counts = find_differences([seed], Mix(runs=5), BillingStory)

    assert [one.kind for one in reports] == [kind]
