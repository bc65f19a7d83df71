"""Kill a run of a list before and after each write. The list changes before that run, and again after it."""

import sys
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from durable_queue import QueueStateError, TaskStatus, run
from durable_queue._script.marks import RETURNED, mark_of
from tests.stress.torture.death import Kill, Moment
from tests.stress.torture.script_payments import charge, price, settle
from tests.stress.torture.script_sweep import Ending, Workplace, expect, main

REFUSED = "refused"


def pay(place: Workplace, names: str, kill: Kill | None = None, *, tariff: str = "price") -> Ending:
    """Run a list with a payment for each letter. That of a capital has no cache, and the others have `cache_by`."""
    cents = price.bind(tariff).output
    calls = [(charge if name.isupper() else settle).bind(name, cents) for name in names]

    def script(slots: int) -> object:
        try:
            return run(calls, "run.db", max_concurrent_tasks=slots)
        except QueueStateError:
            return REFUSED

    return place.run(script, kill)


def kills(every: int) -> Iterator[Kill]:
    return (Kill(write, moment) for write in count(every, every) for moment in Moment)


def check_last_run(place: Workplace, kill: Kill, earlier: list[str]) -> None:
    """Run a longer list, given the requests of the earlier starts."""
    stored = place.stored().values()
    paid = {"a", "A", *(one.payload.get("name") for one in stored if one.status is TaskStatus.COMPLETED)}
    # A run may have returned although its process was killed. The next one would repeat the uncached calls.
    names = "abcde" if any(mark_of(one) == RETURNED for one in stored) else "abcdeABCD"
    last = pay(place, names)
    expect(f"the result after {kill}", last.result, list(names))
    expect(f"the repeats after {kill}", [line for line in last.calls if line[0] in paid], [])
    owners = [line[0] for line in {*earlier, *last.calls}]
    expect(f"the owners of the keys after {kill}", sorted(owners), sorted({*names, *owners}))
    place.restore()


def sweep(folder: Path, slots: int, every: int) -> dict[str, int]:
    """Return how often each run was killed; raise FindingError for the first kill that has done harm."""
    place = Workplace(folder, slots)
    place.edit({"lost": "b\nc\nB"})
    first = pay(place, "abcAB")
    place.edit({"lost": ""})
    place.save()
    done = {"changed list": 0, "refused list": 0}
    for kill in kills(every):
        if not (killed := pay(place, "CBAdcba", kill)).is_killed:
            break
        check_last_run(place, kill, first.calls + killed.calls)
        done["changed list"] += 1
    place.restore()
    # With another amount, the list no longer asks for the payment that has completed.
    for kill in kills(every):
        if not (killed := pay(place, "AB", kill, tariff="higher price")).is_killed:
            break
        again = pay(place, "AB", tariff="higher price")
        expect(f"the ending after {kill}", again.result, REFUSED)
        expect(f"the requests of refused starts after {kill}", killed.calls + again.calls, [])
        check_last_run(place, kill, first.calls)
        done["refused list"] += 1
    return done


if __name__ == "__main__":
    sys.exit(main(sweep, "no second key and no completed call repeated"))
