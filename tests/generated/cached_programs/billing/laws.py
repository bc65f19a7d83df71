"""Checks the ledger of each run by the laws of `cache_by` (S29.21) and of kept idempotency keys (S30.17).

A *beginning* lasts from one call of the root to the next. A *series* is the beginnings that share their keys: it ends
when the run returns, with ``fresh=True``, and with another root call.

The storage is asked only which tasks have completed, because that depends on the moment of a kill.
"""

import re
from collections import Counter, defaultdict

from tests.generated.cached_programs.billing.scripts import ROOT
from tests.generated.cached_programs.differences import expect, require

REPEATED = "a completed call of cache_by runs again"
SECOND_KEY = "a payment gets a second key"
SHARED_KEY = "two payments share a key"
OLD_KEY = "a new run sends an old key"
NOT_SENT = "a call is not made"

_NAME = re.compile(r"'\w+': ")
"""That of a parameter, in the values of a call."""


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


class Keys:
    """The keys that the bank has seen.

    Equal calls cannot be told apart, so they are counted: a series may have as many keys for them as one of its
    beginnings has started.
    """

    def __init__(self, counts):
        self._counts = counts
        self._of_earlier_series, self._payments = set(), {}
        self.begin_series()

    def begin_series(self):
        self._of_earlier_series |= self._payments.keys()
        self._payments, self._keys = {}, defaultdict(set)
        self._most_started, self._most_planned = Counter(), Counter()
        self._beginnings_with = Counter()
        self.begin()

    def begin(self):
        self._senders, self._started = {}, defaultdict(set)

    def allow_unseen_starts(self, plan):
        """A run that is stopped may have started a call which has not reached the bank, and that call has a key too."""
        self._most_planned |= Counter((one.item.function, one.item.who) for one in plan)

    def check(self, ledger):
        for entry in ledger:
            if entry.event == "began" and entry.function != "price":
                self._note(entry)
        for call, keys in self._keys.items():
            allowed = max(self._most_started[call], self._most_planned[call[:2]])
            require(len(keys) <= allowed, SECOND_KEY, f"{call} has {sorted(keys)}")

    def _note(self, entry):
        key, call = entry.key, (entry.function, entry.who, entry.values)
        is_repeat = key in self._senders
        require(self._senders.setdefault(key, entry.task_id) == entry.task_id, SHARED_KEY, entry)
        # The root has the same key in every run (S30.20).
        if entry.is_explicit or entry.function == ROOT:
            self._counts["explicit keys"] += entry.is_explicit
            return
        require(key not in self._of_earlier_series, OLD_KEY, entry)
        # Calls with one value of `cache_by` are one payment, so they may share a key whatever else differs.
        payment = (entry.function, entry.by) if entry.by else (*call[:2], _NAME.sub("", entry.values))
        require(self._payments.setdefault(key, payment) == payment, "a key goes to another payment", entry)
        self._keys[call].add(key)
        self._started[call].add(entry.task_id)
        self._most_started[call] = max(self._most_started[call], len(self._started[call]))
        if not is_repeat:
            self._beginnings_with[key] += 1
            self._count(entry, equal_calls=len(self._started[call]))

    def _count(self, entry, *, equal_calls):
        if (beginnings := self._beginnings_with[entry.key]) > 1:
            self._counts[f"kept keys of {entry.function}"] += 1
            self._counts["keys that were kept twice"] += beginnings > 2
            self._counts["kept keys of equal payments"] += equal_calls > 1


def check_returned(plan, result, ledger, receipts):
    """Check that a run without a failure has made each call of its plan, and has returned their receipts.

    Args:
        plan: what the root has asked for.
        result: what the run has returned.
        ledger: all entries since the root was called.
        receipts: those of the completed calls of `cache_by`.
    """
    for item, by in plan:
        require(not by or (item.function, by) in receipts, NOT_SENT, (item.function, by))
    returned = [one for one in ledger if one.event == "returned" and not one.by]
    made = {one.key: (one.function, one.who) for one in returned if one.function not in {ROOT, "price"}}
    expect(
        NOT_SENT, Counter(made.values()), Counter((item.function, item.who) for item, by in plan if not by)
    )
    explicit = {one.key for one in returned if one.is_explicit}
    for (item, by), receipt in zip([one for one in plan if not one.item.is_spawned], result, strict=True):
        if by:
            expect(
                "the stored value", receipt, None if item.function == "send" else receipts[item.function, by]
            )
        else:
            expect("the receipt", made.get(receipt), (item.function, item.who))
            require(not item.key or receipt in explicit, "an explicit key is not sent", item)
