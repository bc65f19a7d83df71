"""Tell many stories of trees; print the shortest for each law that does not hold."""

import argparse
import logging
import sys
from collections import defaultdict
from contextlib import ExitStack
from functools import partial

from tests.generated.model.databases import postgres_schema, sqlite_file
from tests.generated.model.trees.shortening import shorten
from tests.generated.model.trees.stories import draw_story
from tests.generated.model.trees.telling import tell
from tests.generated.plain_calls.runs import memory

STORIES = {"memory": 600, "sqlite": 130, "postgres": 30}
"""How many stories each storage is told by default."""


def main() -> int:
    """Give each storage stories of its own."""
    parser = argparse.ArgumentParser(prog="python -m tests.generated.model.trees", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="that of the first story")
    parser.add_argument("--storage", choices=STORIES, action="append", help="all three by default")
    parser.add_argument("--stories", type=int, help="for each storage")
    parser.add_argument("--no-shrink", action="store_true", help="print stories as they were drawn")
    parser.add_argument(
        "--no-cache", dest="cache", action="store_false", help="otherwise every third story has cached calls"
    )
    options = parser.parse_args()
    # Handlers and storages fail on purpose all the time.
    logging.disable(logging.CRITICAL)
    wrong, first = defaultdict(list), options.seed
    with ExitStack() as stack:
        databases = {"memory": memory, "sqlite": sqlite_file}
        for storage in options.storage or STORIES:
            if storage not in databases:
                from tests.postgres.server import Server  # noqa: PLC0415 - the extra `test` lacks psycopg

                databases[storage] = partial(postgres_schema, stack.enter_context(Server()))
            for seed in range(first, first := first + (options.stories or STORIES[storage])):
                story = draw_story(
                    seed,
                    is_cached=options.cache and seed % 3 == 0,
                    has_cleanups=seed % 2 == 1,
                    has_changes=seed % 5 > 2,
                )
                outcome = tell(story, databases[storage])
                for law in sorted(outcome.broken):
                    wrong[law, storage].append(outcome)
        for (law, storage), outcomes in wrong.items():
            shortest = min(outcomes, key=lambda outcome: len(outcome.lines))
            print(f"== {law}, in {len(outcomes)} on {storage}:", *(one.story.seed for one in outcomes[:20]))
            again = f"--storage {storage} --stories 1 --seed {shortest.story.seed}"
            print(f"Again: {again}{'' if options.cache else ' --no-cache'}")
            print(shortest if options.no_shrink else shorten(shortest, law, databases[storage]), end="\n\n")
    seeds = {outcome.story.seed for outcomes in wrong.values() for outcome in outcomes}
    print(f"{first - options.seed} stories of trees; {len(seeds)} break a law of the plain call")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
