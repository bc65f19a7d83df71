"""Send many generated values through a queue, or read damaged ones with --fuzz; print what breaks a law."""

import argparse
import asyncio
import logging
import sys
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec

from tests.generated.model.databases import postgres_schema, sqlite_file
from tests.generated.values.drawing import LIBRARIES
from tests.generated.values.fuzzing import fuzz
from tests.generated.values.routes import ROUTES, send


def main() -> int:
    """The same seed gives the same case only with the same libraries."""
    parser = argparse.ArgumentParser(prog="python -m tests.generated.values", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="that of the first case")
    parser.add_argument("--cases", type=int, default=1000, help="how many values")
    parser.add_argument("--routes", type=int, default=3, help=f"for each value, of {len(ROUTES)}")
    parser.add_argument(
        "--libraries", nargs="*", choices=LIBRARIES, help="those that are installed by default"
    )
    parser.add_argument("--storage", choices=("sqlite", "postgres"), default="sqlite")
    parser.add_argument("--run-in", choices=("thread", "process"), default="thread")
    parser.add_argument("--encrypted", action="store_true")
    parser.add_argument(
        "--fuzz", type=float, metavar="SECONDS", help="read damaged records for this long instead"
    )
    parser.add_argument("--mutations", type=int, help="read this many damaged records instead")
    options = parser.parse_args()
    libraries = tuple(filter(find_spec, LIBRARIES) if options.libraries is None else options.libraries)
    # Tasks fail on purpose all the time.
    logging.disable(logging.CRITICAL)
    faults, summary = (_fuzz if options.fuzz or options.mutations else _send)(options, libraries)
    print(*faults, summary, sep="\n")
    return 1 if faults else 0


def _send(options, libraries):
    with ExitStack() as stack:
        database = sqlite_file
        if options.storage == "postgres":
            from tests.postgres.server import Server  # noqa: PLC0415 - the extra `test` lacks psycopg

            database = partial(postgres_schema, stack.enter_context(Server()))
        report = asyncio.run(
            send(
                range(options.seed, options.seed + options.cases),
                database,
                routes=options.routes,
                libraries=libraries,
                run_in=options.run_in,
                is_encrypted=options.encrypted,
            )
        )
    unregistered = report.refused.pop("registration", 0)
    return report.faults, (
        f"{options.cases} values, {unregistered} with a union that cannot be registered; {report.arrived.total()} "
        f"times one came back, {report.refused.total()} times one was refused, and {len(report.faults)} break the law"
    )


def _fuzz(options, libraries):
    fuzzer = fuzz(options.seed, libraries, seconds=options.fuzz, cases=options.mutations)
    counts = fuzzer.counts
    return [f"{fault}:\n  {given[:2000]}" for fault, given in sorted(fuzzer.faults.items())], (
        f"{counts['mutations']} mutations and {counts['names']} of {counts['known names']} names; "
        f"{counts['read']} reads gave a value, {counts['refused']} were refused; {len(fuzzer.faults)} kinds of fault"
    )


if __name__ == "__main__":
    sys.exit(main())
