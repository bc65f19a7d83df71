"""What `plan` returns."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs

__all__ = ["FunctionPlan", "RunPlan"]

_FURTHER_CALLS = "If a function makes further calls when it runs, those are not counted."


@attrs.frozen(kw_only=True)
class FunctionPlan:
    """What `run` would do with the calls of one function. Each call is in one of the three numbers.

    Attributes:
        cached: how many calls would not run. Their result is in the cache, or an unfinished run is done with them.
            Of equal cached calls only the first one runs, and the others count here.
        to_run: how many calls would run. For a batched function these are items. Retries are not counted.
        unknown: how many calls have to wait for a call that would run. They may then be cached, or run.
        reasons: for each reason, how many of the calls would run because of it. The wording may change.
    """

    cached: int = 0
    to_run: int = 0
    unknown: int = 0
    reasons: Mapping[str, int] = attrs.field(factory=dict, hash=False)

    def __str__(self) -> str:
        reasons = "; ".join(f"{count:,} because {reason}" for reason, count in self.reasons.items())
        parts = [
            (self.cached, "cached or done"),
            (self.to_run, f"to run ({reasons})"),
            (self.unknown, f"not known until {'its' if self.unknown == 1 else 'their'} inputs have run"),
        ]
        return ", ".join(f"{count:,} {words}" for count, words in parts if count)


class RunPlan(dict[str, FunctionPlan]):
    """A dict with a `FunctionPlan` for the name of each function. `str` gives a line for each."""

    _remarks: Sequence[str] = ()

    def __str__(self) -> str:
        lines = [f"{function}: {calls}" for function, calls in self.items()]
        if any(calls.to_run or calls.unknown for calls in self.values()):
            lines.append(_FURTHER_CALLS)
        return "\n".join([*lines, *self._remarks]) or "There are no calls."
