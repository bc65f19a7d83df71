"""Go for long walks; the first that goes wrong is printed, and then the shortest."""

import argparse
import logging
from contextlib import ExitStack
from functools import partial

from tests.generated.model.changes import story_of_changes, story_of_one_key, story_of_retries
from tests.generated.model.databases import postgres_schema, sqlite_file
from tests.generated.model.limits import story_of_limits
from tests.generated.model.pauses import story_of_pauses
from tests.generated.model.relays import story_of_relays
from tests.generated.model.repeats import story_of_repeats
from tests.generated.model.stories import story
from tests.generated.model.times import story_of_late_retries, story_of_rates, story_of_schedules
from tests.generated.model.walk import go, tell_stories

_EITHER_WAY = (story, story_of_changes, story_of_limits, story_of_repeats, story_of_late_retries)

STORIES = {
    False: (*_EITHER_WAY, story_of_pauses, story_of_schedules, story_of_rates),
    True: (*_EITHER_WAY, story_of_retries, story_of_one_key),
}
"""The kinds of stories, by whether their tasks have deduplication keys."""


def main() -> None:
    """Go."""
    parser = argparse.ArgumentParser(prog="python -m tests.generated.model", description=__doc__)
    parser.add_argument("--walks", type=int, default=420)
    parser.add_argument("--steps", type=int, default=60)
    parser.add_argument("--stories", type=int, default=400, help="of each kind, before the walks")
    parser.add_argument("--seed", type=int, default=0, help="other walks for another one")
    parser.add_argument("--no-shrink", action="store_true", help="end at the first walk that goes wrong")
    parser.add_argument("--postgres", action="store_true", help="with PostgreSQL in place of SQLite")
    parser.add_argument("--relay", action="store_true", help="with two more sides, whose relay is forced on")
    options = parser.parse_args()
    # Storages fail on purpose all the time.
    logging.disable(logging.CRITICAL)
    with ExitStack() as stack:
        database = sqlite_file
        if options.postgres:
            from tests.postgres.server import Server  # noqa: PLC0415 - the extra `test` lacks psycopg

            database = partial(postgres_schema, stack.enter_context(Server()))
        numbers = range(options.seed, options.seed + options.stories)
        relays = [] if options.relay else None
        for keys, kinds in STORIES.items():
            for draw in (story_of_relays, *kinds) if options.relay else kinds:
                tell_stories(numbers, database, draw, keys=keys, relays=relays)
        passes = sum(len(one.passes) for one in relays or ())
        if options.walks:
            passes += go(
                walks=options.walks,
                steps=options.steps,
                number=options.seed,
                shrink=not options.no_shrink,
                database=database,
                relay=options.relay,
            )
    if options.relay and not passes:
        raise SystemExit("no relay has passed a slot on")
    print(
        f"{options.walks} walks of up to {options.steps} steps on three storages each, "
        f"and {options.stories} stories of each kind: all as the clauses say"
        + (f"; relays have passed {passes} slots on" if options.relay else "")
    )


if __name__ == "__main__":
    main()
