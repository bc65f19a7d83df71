"""Time and memory of a script, from the start of Python to its end."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs

# The script tells its own peak, because `getrusage` would count the memory of the process that has started it.
TELL_MEMORY: Final = """
import sys
with open("/proc/self/status") as status:
    sys.stderr.write(status.read())
"""

# huey and joblib load these if they are installed, which a tool that does not need them would not pay for.
WITHOUT_OPTIONAL_PACKAGES: Final = """
import sys

class NotInstalled:
    def find_spec(self, name, path, target=None):
        if name in {"gevent", "numpy", "psutil", "psycopg", "redis"}:
            raise ModuleNotFoundError(name)

sys.meta_path.insert(0, NotInstalled())
"""


@attrs.frozen
class Cost:
    """The seconds that one process has taken, and the most bytes of memory that it has had."""

    seconds: float
    peak: int


def environment(home: Path) -> dict[str, str]:
    """Return the variables for a script that takes this folder for its home."""
    variables = os.environ | {"HOME": str(home)}
    # An installed library is compiled once, and not by every process.
    variables.pop("PYTHONDONTWRITEBYTECODE", None)
    return variables


def run_script(
    script: Path,
    *arguments: str,
    variables: Mapping[str, str] | None = None,
    python: str | Path = sys.executable,
) -> tuple[Cost, str]:
    """Run a script that ends with `TELL_MEMORY` in its folder, and return its cost and what it has printed.

    Args:
        script: its file.
        arguments: those of its command line.
        variables: further ones for its environment.
        python: the interpreter that runs it.

    Raises:
        RuntimeError: it has failed.
    """
    command = [python, script.name, *arguments]
    variables = {**environment(script.parent.resolve()), **(variables or {})}
    # Otherwise the first commit would wait for the files that were written before the script began.
    os.sync()
    began = time.perf_counter()
    ended = subprocess.run(
        command, cwd=script.parent, env=variables, capture_output=True, text=True, check=False
    )
    taken = time.perf_counter() - began
    if ended.returncode:
        raise RuntimeError(f"{script.name} has failed:\n{ended.stderr}")
    [kilobytes] = re.findall(r"VmHWM:\s*(\d+)", ended.stderr)
    return Cost(taken, int(kilobytes) * 1024), ended.stdout.strip()


def megabytes(size: float, /) -> str:
    """Return bytes as they stand in a table."""
    return f"{size / 1e6:.0f} MB"
