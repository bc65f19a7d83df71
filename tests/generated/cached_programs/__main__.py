"""Edit and run many cached programs, and check each run by the law of the cache; print the first differences."""

import argparse
import sys
from collections import Counter

from tests.generated.cached_programs.billing.stories import BillingStory
from tests.generated.cached_programs.reads.stories import ReadsStory
from tests.generated.cached_programs.stories import Mix, Story, find_differences

KINDS = {"files": Story, "billing": BillingStory, "reads": ReadsStory}


def main() -> int:
    """Play a story of each kind for each seed."""
    parser = argparse.ArgumentParser(prog="python -m tests.generated.cached_programs", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="that of the first program")
    parser.add_argument("--programs", type=int, default=30, help="how many")
    parser.add_argument("--runs", type=int, default=Mix().runs, help="how many of each program")
    parser.add_argument("--kind", choices=KINDS, action="append", help="of the programs; each by default")
    for name, share, meaning in [
        ("--processes", 0.05, "runs in a real process, which may be killed"),
        ("--pools", 0.1, 'programs with run_in="process"'),
        ("--arguments", Mix().arguments, 'cached functions with cache="arguments"'),
    ]:
        parser.add_argument(name, type=float, default=share, help=f"the share of {meaning}")
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + options.programs)
    mix = Mix(*(getattr(options, name) for name in Mix._fields))
    reports, summaries = [], []
    for name in options.kind or KINDS:
        found, counts = find_differences(seeds, mix, KINDS[name])
        reports += found
        happened = ", ".join(f"{count} {what}" for what, count in sorted(counts.items()))
        summaries.append(f"{name}: {len(seeds)} programs with {happened}")
    for kind, count in Counter(one.kind for one in reports).most_common():
        first = next(one for one in reports if one.kind == kind)
        print(f"=== {count} of this kind: {kind}\n{first.text}\n")
    print(*summaries, f"{len(reports)} programs have gone wrong", sep="; ")
    return 1 if reports else 0


if __name__ == "__main__":
    sys.exit(main())
