"""Go for many walks with in_order; print the shortest for each law that does not hold."""

import argparse
import logging
import sys
from collections import Counter, defaultdict
from contextlib import ExitStack
from functools import partial

from tests.generated.model.databases import postgres_schema, sqlite_file
from tests.generated.model.order.walk import Walk, shorten
from tests.generated.plain_calls.runs import memory

WALKS = {"memory": 1000, "sqlite": 150, "postgres": 30}
"""How many walks each storage gets by default."""


def main() -> int:
    """Give each storage walks of its own."""
    parser = argparse.ArgumentParser(prog="python -m tests.generated.model.order", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="that of the first walk")
    parser.add_argument("--storage", choices=WALKS, action="append", help="all three by default")
    parser.add_argument("--walks", type=int, help="for each storage")
    parser.add_argument("--no-shrink", action="store_true", help="print walks as they were drawn")
    options = parser.parse_args()
    # Functions and storages fail on purpose all the time.
    logging.disable(logging.CRITICAL)
    wrong, reached, first = defaultdict(list), Counter(), options.seed
    with ExitStack() as stack:
        databases = {"memory": memory, "sqlite": sqlite_file}
        for storage in options.storage or WALKS:
            if storage not in databases:
                from tests.postgres.server import Server  # noqa: PLC0415 - the extra `test` lacks psycopg

                databases[storage] = partial(postgres_schema, stack.enter_context(Server()))
            for seed in range(first, first := first + (options.walks or WALKS[storage])):
                walk = Walk(seed, databases[storage]).go()
                reached += walk.witness.reached
                if walk.broken:
                    print(f"Walk {seed} on {storage} breaks the law: {walk.broken}", flush=True)
                    wrong[walk.broken, storage].append(walk)
        for (law, storage), walks in wrong.items():
            shortest = min(walks, key=lambda walk: len(walk.steps))
            print(f"== {law}, in {len(walks)} on {storage}")
            print(f"Again: --storage {storage} --walks 1 --seed {shortest.seed}")
            print(shortest if options.no_shrink else shorten(shortest), end="\n\n", flush=True)
    print(
        f"{first - options.seed} walks with {reached['start in order']} starts in order; "
        f"{sum(map(len, wrong.values()))} break a law of in_order"
    )
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
