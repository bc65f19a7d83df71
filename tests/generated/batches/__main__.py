"""Play many stories with and without batched functions, half of them encrypted; print those that break a law."""

import argparse
import logging
import sys
import traceback
from collections import Counter
from contextlib import ExitStack
from functools import partial

from tests.generated.batches.play import compare
from tests.generated.model.databases import postgres_schema, sqlite_file
from tests.generated.plain_calls.runs import memory

STORIES = {"memory": 600, "sqlite": 150, "postgres": 50}
"""How many stories each storage gets by default."""


def main() -> int:
    """Give each storage stories of its own. Those with an odd seed are encrypted."""
    parser = argparse.ArgumentParser(prog="python -m tests.generated.batches", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="that of the first story")
    parser.add_argument("--storage", choices=STORIES, action="append", help="all three by default")
    parser.add_argument("--stories", type=int, help="for each storage")
    options = parser.parse_args()
    # Functions and storages fail on purpose all the time.
    logging.disable(logging.CRITICAL)
    wrong, reached, first = 0, Counter(), options.seed
    with ExitStack() as stack:
        databases = {"memory": memory, "sqlite": sqlite_file}
        for storage in options.storage or STORIES:
            if storage not in databases:
                from tests.postgres.server import Server  # noqa: PLC0415 - the extra `test` lacks psycopg

                databases[storage] = partial(postgres_schema, stack.enter_context(Server()))
            for seed in range(first, first := first + (options.stories or STORIES[storage])):
                try:
                    reached += compare(seed, databases[storage], is_encrypted=seed % 2 == 1)
                except Exception:  # noqa: BLE001 - printed, and the next story goes on
                    wrong += 1
                    print(f"== Again: --storage {storage} --stories 1 --seed {seed}")
                    print(traceback.format_exc(), flush=True)
    print(
        f"{first - options.seed} stories with {reached['merged']} calls of several items; {wrong} break a law"
    )
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
