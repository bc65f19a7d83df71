"""The check of ``in_order="skip_failed"`` finds each breach, and accepts what only looks like one."""

import pytest

from tests.stress.torture.order_law import Append, Attempt, check_arrival, check_order

A, B = Append("a", 1, 2), Append("b", 3, 4)
OVERLAPPING = B._replace(begun=1)
RETRIED = A._replace(is_retried=True)
LATE = "'a' ran after the later 'b'"


@pytest.mark.parametrize(
    ("appends", "calls", "findings"),
    [
        ([A, B], "aab", []),
        ([A, B], "ba", [LATE]),
        ([A, B], "aba", [LATE]),
        ([A, OVERLAPPING], "ba", []),
        ([A, OVERLAPPING], "bab", ["'a' ran between two attempts of 'b'"]),
        ([A, OVERLAPPING._replace(ahead=["a"])], "ba", [LATE]),
        ([RETRIED, B], "aba", [LATE]),
        ([RETRIED, B._replace(may_die=True)], "aba", []),
    ],
)
def test_which_orders_of_calls_are_allowed(appends, calls, findings):
    attempts = [Attempt(text, moment, moment) for moment, text in enumerate(calls, 5)]

    assert list(check_order(appends, attempts)) == findings


def test_only_the_children_of_one_call_may_run_at_once():
    attempts = [Attempt("a", 5, 9), Attempt("a", 6, 7), Attempt("b", 8, 8)]

    assert list(check_order([A, B], attempts)) == ["'a' and 'b' ran at once"]


def test_an_acknowledged_call_has_to_arrive():
    appends = [A, B, Append("unanswered", 1), Append("cancelled", 1, 2, may_die=True)]

    assert list(check_arrival(appends, {"a"})) == ["'b' was acknowledged, and never arrived"]
