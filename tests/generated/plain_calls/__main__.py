"""Compare many programs with their plain calls, in every place; print the shortest for each kind of difference."""

import argparse
import itertools
import sys
from functools import partial
from importlib.util import find_spec

from tests.generated.model.databases import postgres_schema, sqlite_file
from tests.generated.plain_calls.comparison import find_differences, report
from tests.generated.plain_calls.programs import IMPORTS
from tests.generated.plain_calls.runs import memory


def main() -> int:
    """Give each combination of storage, style and restarts programs of its own."""
    # Not at the top, because each process of a pool imports this module again.
    from tests.postgres.server import Server  # noqa: PLC0415

    parser = argparse.ArgumentParser(prog="python -m tests.generated.plain_calls", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="that of the first program")
    parser.add_argument("--programs", type=int, default=20, help="for each of the 18 places")
    options = parser.parse_args()
    libraries = tuple(filter(find_spec, IMPORTS))
    differences, first = [], options.seed
    with Server() as server:
        databases = {"memory": memory, "SQLite": sqlite_file, "PostgreSQL": partial(postgres_schema, server)}
        places = itertools.product(databases, ("coroutine", "thread", "process"), (False, True))
        # Keys come and go by turns, because a restart with processes is too slow to have every combination.
        keys = itertools.islice(itertools.cycle([False, True, True, False]), options.seed % 4, None)
        for (name, style, restarts), encrypted in zip(places, keys, strict=False):
            seeds = range(first, first := first + options.programs)
            found = find_differences(
                seeds, databases[name], style, encrypted=encrypted, restarts=restarts, libraries=libraries
            )
            differences += [one._replace(place=f"{name}, {one.place}") for one in found]
    print(report(differences))
    differing = len({one.program.seed for one in differences})
    print(f"{first - options.seed} programs on three storages; {differing} differ from their plain calls")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
