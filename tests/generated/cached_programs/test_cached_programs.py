"""A few stories of cached programs; ``make torture ONLY=cache`` plays many more.

The seeds are chosen for what happens in their stories. Each test checks that this still happens, so a change of the
generator may call for other seeds.
"""

import os
from collections import deque

import pytest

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
    assert play(28, Mix(runs=4)) >= {
        "hits after an undone edit of a file",
        "lines that a function runs again",
        "lines that a function goes back",
        "lines that name the file of a call",
    }


@pytest.mark.slow
def test_three_results_are_kept():
    """S29.8."""
    assert "hits on a third result" in play(204, Mix(runs=12))


def test_equal_calls_run_once_and_arguments_keep_old_results():
    """S29.1, S29.12, S29.13: with ``cache="arguments"``, a call takes the result that differs in the fewest names."""
    assert play(36, Mix(runs=4)) >= {"equal calls that ran once", "old results for arguments", "silent runs"}


def test_an_object_that_cannot_be_compared_is_refused_until_there_is_a_version():
    """S29.5: the error names the object. With a version, it is for the user to notice a change."""
    assert play(89, Mix(runs=4)) >= {"calls refused for an uncompared object", "old results under a version"}


@pytest.mark.slow
def test_a_run_that_goes_on_names_each_change():
    """S30.3, S30.4, S30.13: an uncached call has completed, so no finished call is repeated after an edit."""
    assert play(42, Mix(runs=4)) >= {
        "edited roots that were named",
        "edited uncached functions that were named",
        "outdated cached functions that were named",
        "unset globals that were named",
    }


@pytest.mark.slow
def test_an_edited_root_begins_anew_if_that_is_safe():
    """S30.3, S30.4: the uncached calls have only failed."""
    assert "edited roots that began anew and said why" in play(114, Mix(runs=4))


@pytest.mark.slow
def test_a_new_beginning_names_the_calls_that_it_drops():
    """S30.18: the root makes fewer calls of an uncached function than the last run had left unfinished."""
    assert "runs that named dropped calls" in play(113, Mix(runs=4))


@pytest.mark.slow
def test_the_law_holds_after_a_kill():
    """S29.7, S30.2, S30.3, S30.4, S30.13: a real process is killed, and later runs go on with its plan."""
    assert play(573, Mix(runs=4, processes=0.15)) >= {"kills", "failures", "continued runs", "hits"}


@pytest.mark.slow
def test_a_run_of_another_call_is_refused():
    """S30.5: the unfinished run has a completed uncached task."""
    assert "refusals" in play(359, Mix(runs=4))


@pytest.mark.slow
def test_the_law_holds_in_a_pool():
    """S29.13, S29.17: a pool process lacks a global that the main block has set, and the log names that global."""
    assert play(500, Mix(runs=2, pools=1)) >= {"calls in a pool", "named causes of wrong results", "hits"}


_REPEATED = "a call is repeated although its result is kept"


def _with_another_file(function, _path):
    return f"{function} runs again where a file has changed, beginning with another."


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "replacement", "seed", "runs", "kind"),
    [
        ("_cache.states.is_unchanged", lambda *_, **__: True, 28, 4, "a result that is out of date is taken"),
        ("_cache.entries.MOST_RESULTS", 2, 204, 12, _REPEATED),
        ("_cache.cache._may_fit_again", lambda *_: False, 28, 4, _REPEATED),
        ("_cache.states._different", lambda now, _then: list(now)[1:], 28, 4, "a line with a wrong reason"),
        ("_cache.reports.Reports.missed", lambda *_: None, 28, 4, "no line says that a function runs again"),
        ("_cache.sentences.own_file_has_changed", _with_another_file, 28, 4, "a line with a wrong file"),
        ("_cache.calls.CachedCall.is_refused", False, 28, 4, NOT_REFUSED),
        ("_cache.equal_calls.Turns.is_taken", lambda *_: False, 10, 4, "equal calls have both run"),
        ("_script.edits.program.Program.differences", lambda *_: [], 42, 4, "a change is not named"),
        ("_script.resuming.Resuming.harm", lambda *_: None, 3, 4, "a completed uncached call is repeated"),
        ("_script.session.lines_about", lambda *_: [], 113, 4, "the dropped calls"),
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
        "no changes",
        "all safe",
        "silent drop",
    ],
)
@pytest.mark.long_after_first
def test_a_sabotaged_library_is_found(monkeypatch, name, replacement, seed, runs, kind):
    monkeypatch.setattr(f"durable_queue.{name}", replacement)

    reports, _counts = find_differences([seed], Mix(runs=runs))

    assert [one.kind for one in reports] == [kind]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "happenings"),
    [
        (4, {"kept keys of equal payments", "fresh runs after unfinished ones"}),
        (5, {"kept keys of settle", "hits"}),
        (11, {"keys that were kept twice", "explicit keys"}),
    ],
    ids=["equal payments", "cache_by", "several new beginnings"],
)
def test_no_mail_is_sent_twice_and_no_payment_gets_a_second_key(seed, happenings):
    """S29.21, S30.17: answers get lost, and the script is edited between its runs."""
    assert play(seed, Mix(runs=5), BillingStory) >= happenings


@pytest.mark.slow
@pytest.mark.skipif(os.name != "posix", reason="a process cannot send itself Ctrl+C")
def test_mails_and_keys_outlast_a_kill_and_ctrl_c():
    """S29.21, S29.22, S30.17."""
    happenings = {"endings by kill", "endings by Ctrl+C", "hits", "kept keys of charge"}

    assert play(0, Mix(runs=5, processes=0.15), BillingStory) >= happenings


class _Endless(deque):
    def popleft(self):
        return self[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "replacement", "seed", "kind"),
    [
        ("_cache.calls.entry_name", lambda *_: os.urandom(16).hex(), 1, laws.REPEATED),
        ("_cache.calls.comparable_json", lambda *_: 0, 1, laws.NOT_SENT),
        ("_script.carrying.keys_to_keep", lambda *_: {}, 5, laws.SECOND_KEY),
        ("_script.keys.deque", _Endless, 4, laws.SHARED_KEY),
        (
            "_core.engine.handlers.context.effect_key",
            lambda task: f"{task.sequence} {task.payload_text}",
            1,
            laws.OLD_KEY,
        ),
    ],
    ids=["no hits", "one value", "no kept keys", "one key for equal calls", "the same keys in each run"],
)
def test_a_library_that_repeats_or_drops_an_effect_is_found(monkeypatch, name, replacement, seed, kind):
    monkeypatch.setattr(f"durable_queue.{name}", replacement)

    reports, _counts = find_differences([seed], Mix(runs=5), BillingStory)

    assert [one.kind for one in reports] == [kind]
