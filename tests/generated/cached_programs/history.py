"""What S30.2 to S30.5, S30.13 and S30.19 say that a run remembers of its earlier starts, and when it refuses one."""

from collections import Counter
from typing import NamedTuple

from tests.generated.cached_programs.differences import require
from tests.generated.cached_programs.model import Value
from tests.generated.cached_programs.programs import Function

REFUSED = "QueueStateError"
REPEATED = "a settled call is repeated"
NEW_CALL_RUNS = "a new call runs although one of its function is missing"
RUNS_BEFORE_REFUSAL = "an uncached call runs before the refusal"
DROPPED = "the dropped calls"


class Asked(NamedTuple):
    """A call that the root of a start has asked for.

    Attributes:
        name: tells it from an equal call.
        arguments: as a text; None if one of its inputs has not completed.
        written: its name and its option, and the same of its inputs.
        inputs: the names of the calls whose results it takes.
        has_begun: whether the function was called with its label.
        value: None unless its task has completed.
    """

    name: str
    function: Function
    arguments: str | None
    written: tuple
    inputs: list[str]
    has_begun: bool
    value: Value | None

    @property
    def identity(self):
        return self.function, self.name, self.arguments


class History:
    """One run, from its first start until it has returned.

    Attributes:
        settled: the value of each settled call, by its identity.
    """

    def __init__(self, counts):
        self._counts = counts
        self.settled, self._accepted, self._begun = {}, set(), set()
        self._stored, self._last = set(), []
        # The functions of the unfinished calls by their names, and how many calls the later starts have added.
        self._unfinished, self._added = {}, Counter()

    def has_protected_calls(self):
        return bool(self.settled) or any(one.value and not one.function.cache for one in self._last)

    def begin_start(self, *, accepts_changes):
        # Their functions may have lost the cache since.
        self._settle(one for one in self._last if not one.function.cache)
        self._last = []
        if accepts_changes:
            self._accepted |= self.settled.keys()

    def check(self, calls, *, is_killed):
        """Check which of a start's calls have run, and return whether that start has to be refused."""
        if not is_killed:
            early = self._before_rest(calls)
            if self._missing(early) and self._is_refused(early, calls):
                begun = [one.name for one in calls if one.has_begun and not one.function.cache]
                require(not begun, RUNS_BEFORE_REFUSAL, begun)
        for call in self._rivals(calls):
            require(call.value is None, NEW_CALL_RUNS, call.name)
            # Equal calls share their label, so the trace cannot tell which of them has begun.
            require(call.function.is_called_twice or not call.has_begun, NEW_CALL_RUNS, call.name)
        return not is_killed and self._is_refused(calls, calls)

    def _before_rest(self, calls):
        """Return the calls whose arguments become known while only cached and settled calls complete."""
        completed, found = set(), []
        for call in calls:
            if call.arguments and completed.issuperset(call.inputs):
                found.append(call)
                if call.value and (call.function.cache or call.identity in self.settled):
                    completed.add(call.name)
        return found

    def _missing(self, calls):
        return self.settled.keys() - self._accepted - {one.identity for one in calls}

    def _is_known(self, call):
        return call.written in self._stored or call.identity in self.settled or call.identity in self._begun

    def _rivals(self, calls):
        """Return the new calls that are ready, and whose function has a missing call."""
        functions = {function for function, *_ in self._missing(calls)}
        return [
            one for one in calls if one.arguments and one.function in functions and not self._is_known(one)
        ]

    def _is_refused(self, ready, calls):
        if self._rivals(ready):
            return True
        # A start that can only fail does no harm, and its failure says more than a refusal would.
        goes_on = any(not one.function.cache for one in ready if one.arguments)
        goes_on |= bool(calls) and all(one.value for one in calls)
        recognised = [one for one in calls if one.identity in self.settled.keys() | self._begun]
        recognised += [one for one in calls if self._is_known(one) and not one.function.cache]
        return bool(self._missing(ready)) and goes_on and not recognised

    def _left_out(self, calls):
        asked = {one.name for one in calls}
        left_out = (one for name, one in self._unfinished.items() if name not in asked and not one.cache)
        return Counter(one.name for one in left_out)

    def may_have_half_done_rows(self, calls):
        """Whether a start leaves out unfinished calls, and also a call that has begun or completed."""
        unasked = self._begun - self.settled.keys() - {one.identity for one in calls}
        return bool(self._left_out(calls) and (self._missing(calls) or unasked))

    def check_dropped(self, calls, said):
        """Check what a start that returns has said of the unfinished calls that it has left out.

        A call that was added may replace one that is left out.
        """
        self._count_added(calls)
        most = self._left_out(calls)
        least = most - self._added
        require(least <= said <= most, DROPPED, f"{said}\n  expected: from {least} to {most}")
        self._counts["runs that named dropped calls"] += bool(said)

    def end_start(self, calls, ending):
        """Add a start that has not returned."""
        is_missing = bool(self._missing(calls))
        self._counts["starts that left out a settled call"] += is_missing and ending == "failure"
        # A kill may come before the start has found the settled calls that it asks for.
        is_missing |= any(
            one.identity in self.settled.keys() - self._accepted and not one.value for one in calls
        )
        self._count_added(calls)
        for call in (one for one in calls if one.has_begun or one.value or not is_missing):
            self._stored.add(call.written)
            if call.value:
                self._unfinished.pop(call.name, None)
            elif call.identity not in self.settled:
                self._unfinished[call.name] = call.function
            if call.has_begun and not call.function.cache:
                self._begun.add(call.identity)
        self._settle(one for one in calls if not one.function.cache or one.identity in self.settled)
        self._accepted -= {one.identity for one in calls if one.value}
        self._last = calls

    def _count_added(self, calls):
        if self._stored or self.settled:
            self._added.update(one.function.name for one in calls if not self._is_known(one))

    def _settle(self, calls):
        for call in filter(lambda one: one.value, calls):
            self.settled[call.identity] = call.value
            self._stored.discard(call.written)
