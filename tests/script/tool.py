"""A script for the tests that need a real process. Its tasks wait for files, so that a test chooses each moment."""

import logging
import subprocess
import sys
import time
import warnings
from pathlib import Path

from durable_queue import run, task


def note(name):
    with Path("calls").open("a") as calls:
        calls.write(f"{name}\n")
    while Path(f"block {name}").exists():
        time.sleep(0.01)


@task
def plain(name: str) -> str:
    note(name)
    if name == "exit":
        sys.exit("bad input")
    if name == "noisy":
        print("a printed", "line")
        warnings.warn("a warning", stacklevel=1)
        logging.getLogger("tool").warning("a log line")
    return name


@task(rerun_interrupted=False)
def once(name: str) -> str:
    note(name)
    return name


@task(cache=True)
def cached(name: str) -> str:
    note(name)
    return name


@task(cache=True)
def encode(name: str) -> str:
    """Like a careless call of ffmpeg, it takes whatever its subprocess has written."""
    program = "import sys, tool; print('half', flush=True); tool.note(sys.argv[1]); print('whole')"
    command = [
        sys.executable,
        "-c",
        f"import sys; sys.path.insert(0, {str(Path(__file__).parent)!r}); {program}",
        name,
    ]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()[-1]


@task
def each(names: list[str]) -> list[str]:
    return [
        {"once": once, "cached": cached, "encode": encode}.get(name, plain).bind(name).output
        for name in names
    ]


if __name__ == "__main__":
    logging.basicConfig(format="%(message)s")
    print(*run(each.bind(sys.argv[1:]), "tool.db"))
    print("tqdm" in sys.modules)
