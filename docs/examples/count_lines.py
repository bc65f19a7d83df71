"""Counts the lines of the text files in a folder.

    python docs/examples/count_lines.py FOLDER lines.db

After a kill it goes on where it was. A later run reads only the files that have changed.
"""

import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from durable_queue import run, task

SKIPPED = {".git", ".venv", "__pycache__", "node_modules", "site-packages"}


@dataclass
class Tally:
    """How many files there are, and how many lines by suffix."""

    files: int
    lines: Counter[str]


@task(cache=True)
def count(file: Path) -> Tally:
    """Count one file; a binary one has no lines."""
    with file.open("rb") as opened:
        is_text = b"\0" not in opened.peek()
        lines = sum(1 for _ in opened) if is_text else 0
    return Tally(1, Counter({ascii(file.suffix).strip("'") or "(none)": lines}))


@task
def add(parts: list[Tally | None]) -> Tally:
    """Add up what could be read."""
    read = [part for part in parts if part is not None]
    return Tally(sum(part.files for part in read), sum((part.lines for part in read), Counter[str]()))


@task
def scan(folder: Path) -> Tally:
    """Make a task of each file and folder. This one then waits for their sum, without a thread."""
    entries = [
        path for path in sorted(folder.iterdir()) if path.name not in SKIPPED and not path.is_symlink()
    ]
    calls = [scan.bind(path) for path in entries if path.is_dir()]
    calls += [count.bind(path) for path in entries if path.is_file()]
    return add.bind([call.output_or(None) for call in calls]).output


def main(folder: Path, database: str) -> None:
    """Count a folder, or go on counting it."""
    total = run(scan.bind(folder), database, max_concurrent_tasks=4)
    print(f"{total.files:,} files with {total.lines.total():,} lines")
    for suffix, lines in total.lines.most_common(3):
        print(f"{lines:>12,}  {suffix}")


if __name__ == "__main__":
    if len(sys.argv) != 3 or not Path(sys.argv[1]).is_dir():
        sys.exit("give a folder that exists, and a file for the queue: count_lines.py FOLDER lines.db")
    main(Path(sys.argv[1]).resolve(), sys.argv[2])
