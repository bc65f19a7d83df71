"""Edit and run many cached programs, and compare them with their plain calls; print the first differences."""

import argparse
import sys

from tests.cached_programs.stories import find_differences


def main() -> int:
    """Play a story for each seed."""
    parser = argparse.ArgumentParser(prog="python -m tests.cached_programs", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="that of the first program")
    parser.add_argument("--programs", type=int, default=50, help="how many")
    parser.add_argument(
        "--processes",
        type=float,
        default=0.25,
        help="the share of runs in a real process, which may be killed",
    )
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + options.programs)
    reports, counts = find_differences(seeds, share_of_processes=options.processes)
    print(*reports[:3], sep="\n")
    happened = ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))
    print(f"{len(seeds)} programs with {happened}; {len(reports)} differ from their plain calls")
    return 1 if reports else 0


if __name__ == "__main__":
    sys.exit(main())
