"""Kill a run of a list before and after each write. The list changes before that run, and again after it."""

import sys
from itertools import count
from pathlib import Path

from durable_queue import TaskStatus
from tests.stress.torture.death import Kill, Moment
from tests.stress.torture.script_payments import price, settle
from tests.stress.torture.script_sweep import Ending, Workplace, expect, main


def pay(place: Workplace, names: str, kill: Kill | None = None) -> Ending:
    cents = price.bind("price").output
    return place.run([settle.bind(name, cents) for name in names], kill)


def sweep(folder: Path, slots: int, every: int) -> dict[str, int]:
    """Return how often the run was killed; raise FindingError for the first kill that has done harm."""
    place = Workplace(folder, slots)
    place.edit({"lost": "b\nc"})
    first = pay(place, "abc")
    place.edit({"lost": ""})
    place.save()
    kills = (Kill(write, moment) for write in count(every, every) for moment in Moment)
    done = 0
    while (killed := pay(place, "dcba", kill := next(kills))).is_killed:
        stored = place.stored().values()
        paid = {"a", *(one.payload.get("name") for one in stored if one.status is TaskStatus.COMPLETED)}
        last = pay(place, "abcde")
        expect(f"the result after {kill}", last.result, list("abcde"))
        expect(f"the repeats after {kill}", [line for line in last.calls if line[0] in paid], [])
        requests = {*first.calls, *killed.calls, *last.calls}
        expect(f"the owners of the keys after {kill}", sorted(line[0] for line in requests), list("abcde"))
        place.restore()
        done += 1
    return {"changed list": done}


if __name__ == "__main__":
    sys.exit(main(sweep, "no second key and no completed call repeated"))
