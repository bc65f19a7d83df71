"""Runs a cached function over some rows, and tells which rows were called."""

import os
import sys
from pathlib import Path


def put(files):
    """Write some files. None deletes one."""
    for name, text in files.items():
        if text is None:
            Path(name).unlink()
        else:
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(text)


def touch_all():
    """Give every file a new time and a new inode, as a checkout does."""
    for file in [path for path in Path().rglob("*") if path.is_file()]:
        content = file.read_bytes()
        file.unlink()
        file.write_bytes(content)
        os.utime(file, (1_600_000_000, 1_600_000_000))


def row_function(body, *, name="f", options="cache=True", keyword="def"):
    """Return the source of a function of one row that notes its call. The last line of `body` is its result."""
    *statements, result = body.splitlines()
    lines = [f"world.enter({name!r})", "CALLED.append(row)", *statements, f"return {result}"]
    return f"\n@task({options})\n{keyword} {name}(row: object) -> object:\n    " + "\n    ".join(lines) + "\n"


class Rows:
    """A script with a function `f`, which each run imports anew.

    Attributes:
        last: the last run.
    """

    def __init__(self, edited, source, rows="ab", **modules):
        self._edited, self.source, self.rows, self.modules = edited, source, rows, modules

    def run(self, call="f.bind(row)"):
        """Return the results, and the rows for which a function was called."""
        source = "import subprocess, sys\nCALLED = []\n" + self.source
        self.last = self._edited(source, f"[{call} for row in {self.rows!r}]", **self.modules)
        return self.last.result, sorted(sys.modules["script"].CALLED, key=str)
