"""Measure, and print tables."""

from __future__ import annotations

import argparse
import importlib
import sys
import time
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.stress.benchmarks import measuring, page, report
from tests.stress.benchmarks.measuring import Table

MODULES = (
    "quick_tasks",
    "everyday",
    "costs",
    "scripts",
    "small_calls",
    "edits",
    "hook",
    "short_commands",
    "throughput",
    "flexiq",
    "latency",
    "requests",
    "steps",
    "encryption",
    "processes",
    "cluster",
    "functions",
    "tree_calls",
    "key_limits",
    "in_order",
    "batches",
    "simulation",
    "edges",
    "scale",
    "commands",
    "dashboard",
    "postgres",
)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure what is named and print it as it comes; return 1 if a module has failed."""
    options = _options(arguments)
    if options.folder is not None:
        measuring.use_folder(options.folder)
    machine = measuring.machine()
    print(*(f"- {fact}" for fact in machine), sep="\n", end="\n\n")
    if measuring.file_system() == "tmpfs":
        print("This folder is in memory, where fsync does nothing; name another one by --folder.\n")
    tables: list[Table] = []
    failed: list[str] = []
    for name in ["everyday"] if options.ratios else options.names or MODULES:
        began = time.monotonic()
        try:
            for table in _measure(name, options.quick):
                print(report.markdown(table), end="\n\n", flush=True)
                tables.append(table)
        except Exception:  # noqa: BLE001 - the other modules are still worth their minutes
            traceback.print_exc()
            failed.append(name)
        print(f"{name} took {time.monotonic() - began:.0f} s", end="\n\n", flush=True)
    print(report.summary(tables))
    if failed:
        print(f"Failed: {', '.join(failed)}." + (" The page is unchanged." if options.write else ""))
        return 1
    if options.write:
        page.write(machine, tables, options.names)
    return 0


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.stress.benchmarks", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(MODULES)}; all by default")
    parser.add_argument("--quick", action="store_true", help="one round, few tasks: does it run at all?")
    parser.add_argument("--folder", type=Path, help="where the files go; the checkout by default")
    parser.add_argument("--write", action="store_true", help="replace the figures in Speed and Benchmarks")
    parser.add_argument("--ratios", action="store_true", help="only everyday, which has the ratios to huey")
    options = parser.parse_args(arguments)
    if unknown := set(options.names) - set(MODULES):
        parser.error(f"unknown: {', '.join(sorted(unknown))}; there are {', '.join(MODULES)}")
    if options.write and (set(options.names) - set(page.SEPARATE) or options.quick or options.ratios):
        parser.error(
            "the page shows one whole run, so --write (WRITE=1) cannot be combined with"
            f" --quick (QUICK=1), --ratios, or names (ONLY=) other than {', '.join(page.SEPARATE)}"
        )
    return options


def _measure(name: str, quick: bool) -> Iterator[Table]:
    # Loaded when its turn comes: only some modules need the other queues.
    return importlib.import_module(f"tests.stress.benchmarks.{name}").tables(quick)


if __name__ == "__main__":
    sys.exit(main())
