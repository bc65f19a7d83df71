"""Checks the ledger of each run by the laws of `cache_by` (S29.21), settled calls (S30.3, S30.5) and keys (S30.17).

A *series* is the starts that share their history: it ends when the run returns, with ``fresh=True``, and with
another run, which has another month.

The storage is asked only which tasks have completed, because that depends on the moment of a kill.
"""

from collections import Counter, defaultdict

from tests.generated.cached_programs.billing.scripts import ROOT
from tests.generated.cached_programs.differences import expect, require
from tests.generated.cached_programs.history import DROPPED, NEW_CALL_RUNS

REPEATED = "a completed call of cache_by runs again"
SECOND_KEY = "a payment gets a second key"
SHARED_KEY = "two payments share a key"
OLD_KEY = "a new run sends an old key"
NOT_SENT = "a call is not made"
PAID_AGAIN = "a settled payment runs again"


def identity_of(entry):
    return entry.function, entry.who, entry.values, entry.explicit


def _requests(ledger):
    return [one for one in ledger if one.function not in {ROOT, "price"}]


class Sent:
    """The calls of `cache_by` that have completed, in any run."""

    def __init__(self, counts):
        self._counts = counts
        self.receipts = {}

    def check(self, ledger, completed):
        running = set()
        for entry in filter(lambda one: one.by, ledger):
            call = entry.function, entry.by
            if entry.event == "began":
                require(call not in self.receipts, REPEATED, call)
                require(call not in running, "equal calls of cache_by run at once", call)
                running.add(call)
            elif entry.event == "failure":
                running.remove(call)
            elif entry.event == "returned" and entry.task_id in completed:
                self.receipts[call] = entry.key
                self._counts["completed calls of cache_by"] += 1


class Series:
    """The calls of one series that are settled or have a step. Equal calls cannot be told apart, so they are counted.

    It is not always known whether a step is stored. So some calls are surely protected, and further ones may be.

    Attributes:
        settled: the identity of each settled call, by the key that it has sent.
    """

    def __init__(self, counts):
        self._counts = counts
        self.settled, self._surely, self._maybe = {}, {}, {}
        self._accepted, self._stored, self._ever_asked = set(), set(), Counter()

    def check_another_run(self, *, is_refused):
        require(is_refused or not self._surely, "another run forgets a protected call", self._surely)
        require(self._maybe or not is_refused, "another run is refused although no call is protected", "")

    def accept_changes(self):
        self._accepted |= self._maybe.keys()

    def check(self, plan, ledger, *, is_refused):
        """Check a start against the earlier ones. Its plan is empty if its root has failed."""
        asked, settled = Counter(one.identity for one in plan), Counter(self.settled.values())
        begun = {one.task_id: identity_of(one) for one in _requests(ledger)}
        expect(PAID_AGAIN, Counter(begun.values()) - (asked - settled), {})
        missing = Counter(one for key, one in self._surely.items() if key not in self._accepted) - asked
        functions = {function for function, *_ in missing}
        new = {one.identity for one in plan if _as_written(one) not in self._stored} - self._stored
        new -= {one.identity for one in plan if _as_written(one) in self._stored}
        expect(NEW_CALL_RUNS, {one for one in new.intersection(begun.values()) if one[0] in functions}, set())
        if is_refused:
            has_prices = not any((one.event, one.function) == ("failure", "price") for one in ledger)
            known = Counter(one.identity for one in plan if has_prices or not one.item.is_priced)
            require(
                Counter(self._maybe.values()) - known, "a start is refused although no call is missing", ""
            )
        else:
            self._stored.update(map(_as_written, plan))
        self._stored.update(begun.values())
        self._counts["settled payments"] += (asked & settled).total()
        self._counts["starts that left out a settled call"] += bool(settled - asked) and not is_refused

    def check_dropped(self, plan, said):
        """S30.19: a start counts no more calls as left out than its script has lost."""
        asked = Counter((one.item.function, one.item.who) for one in plan)
        self._ever_asked |= asked
        lost = Counter(function for function, _who in (self._ever_asked - asked).elements())
        require(said <= lost, DROPPED, f"{said}\n  expected: at most {lost}")
        self._counts["runs that named dropped calls"] += bool(said)

    def add(self, ledger, completed, with_steps):
        """Note what a start has done, given the ids of its completed tasks and the functions that have a step."""
        for entry in _requests(ledger):
            key, call = entry.key, identity_of(entry)
            if entry.task_id in completed and not entry.by:
                self.settled[key] = self._surely[key] = self._maybe[key] = call
            elif entry.task_id in completed:
                self._maybe.pop(key, None)
            elif entry.function in with_steps:
                self._maybe[key] = call
                # A call of `cache_by` loses its step if an equal call completes.
                if entry.event == "stepped" and not entry.by:
                    self._surely[key] = call


def _as_written(call):
    """Return a call with its input in the place of the amount."""
    item = call.item
    if item.is_priced and item.function != "send":
        return item.function, item.who, call.values.rpartition(",")[0], item.key, item.order
    return call.identity


class Keys:
    """The keys that the bank has seen.

    A series may have as many keys for equal calls as one of its starts has found settled or has started.
    """

    def __init__(self, counts):
        self._counts = counts
        self._of_earlier_series, self._payments = set(), {}
        self.begin_series()

    def begin_series(self):
        self._of_earlier_series |= self._payments.keys()
        self._payments, self._keys = {}, defaultdict(set)
        self._allowed, self._starts_with = Counter(), Counter()

    def allow_unseen_starts(self, plan):
        """A run that is stopped may have started a call which has not reached the bank, and that call has a key too."""
        self._allowed |= Counter(one.identity for one in plan)

    def check(self, ledger, settled):
        """Check a start, given the identities of the calls that were settled before it."""
        senders, started = {}, Counter(settled)
        for entry in ledger:
            if entry.event == "began" and entry.function != "price":
                require(senders.setdefault(entry.key, entry.task_id) == entry.task_id, SHARED_KEY, entry)
                started[identity_of(entry)] += 1
                self._note(entry, equal_calls=started[identity_of(entry)])
        self._allowed |= started
        for call, keys in self._keys.items():
            require(len(keys) <= self._allowed[call], SECOND_KEY, f"{call} has {sorted(keys)}")

    def _note(self, entry, *, equal_calls):
        key, call = entry.key, identity_of(entry)
        # The root has the same key in every run (S30.20).
        if entry.explicit or entry.function == ROOT:
            self._counts["explicit keys"] += bool(entry.explicit)
            return
        require(key not in self._of_earlier_series, OLD_KEY, entry)
        # Calls with one value of `cache_by` are one payment, so they may share a key whatever else differs.
        payment = (entry.function, entry.by) if entry.by else call
        require(self._payments.setdefault(key, payment) == payment, "a key goes to another payment", entry)
        self._keys[call].add(key)
        self._starts_with[key] += 1
        if (starts := self._starts_with[key]) > 1:
            self._counts[f"kept keys of {entry.function}"] += 1
            self._counts["keys that were kept twice"] += starts > 2
            self._counts["kept keys of equal payments"] += equal_calls > 1


def check_returned(plan, result, settled, receipts):
    """Check that a run without a failure has made each call of its plan, and has returned their receipts.

    Args:
        plan: what the root has asked for.
        result: what the run has returned.
        settled: the identities of the completed calls without a value of `cache_by`, by their keys.
        receipts: those of the completed calls of `cache_by`.
    """
    for item, _values, by in plan:
        require(not by or (item.function, by) in receipts, NOT_SENT, (item.function, by))
    expect(NOT_SENT, Counter(one.identity for one in plan if not one.by) - Counter(settled.values()), {})
    unused = dict(settled)
    for call, receipt in zip([one for one in plan if not one.item.is_spawned], result, strict=True):
        if call.by:
            function = call.item.function
            expect("the stored value", receipt, None if function == "send" else receipts[function, call.by])
        else:
            expect("the receipt", unused.pop(receipt, None), call.identity)
