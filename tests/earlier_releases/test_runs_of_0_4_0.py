"""A run that 0.4.0 has left unfinished is finished by this release. That release itself begins it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue.encryption import new_key
from tests.earlier_releases.releases import THIS_RELEASE
from tests.helpers.earlier_releases import packages_of

pytestmark = pytest.mark.slow

SOURCE = """
import os, sys
from durable_queue import run, task
from durable_queue.encryption import Keys

def enter(name):
    print(name, end=" ", flush=True)
    if os.path.exists(name):
        raise ValueError

class Tool:
    def __init__(self):
        self.rows = "ab"

    @task(cache=CACHES[0])
    def read(self, row: str) -> str:
        enter(f"read-{row}")
        return row

    @task(cache=CACHES[1])
    def send(self, row: str) -> str:
        enter(f"send-{row}")
        return row.upper()

    @task
    def merge(self) -> list[str]:
        enter("merge")
        return [self.send.bind(self.read.bind(row).output).output for row in self.rows]

print(*run(Tool().merge.bind(), sys.argv[1], encryption=Keys(sys.argv[2:]) if sys.argv[2:] else None))
"""


@pytest.fixture(scope="module")
def release():
    return packages_of("2c04459")


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def start(arguments, caches, *, library=THIS_RELEASE, broken=False):
    Path("tool.py").write_text(f"CACHES = {caches}{SOURCE}")
    environment = os.environ | {"PYTHONPATH": str(library)}
    Path("send-b").touch()
    if not broken:
        Path("send-b").unlink()
    command = [sys.executable, "-B", "tool.py", *arguments]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == broken, done.stderr
    return done.stdout.strip(), done.stderr


@pytest.mark.parametrize("keys", [[], [new_key()]], ids=["plain", "encrypted"])
@pytest.mark.parametrize(
    ("then", "now"),
    [
        ((False, False), (False, False)),
        ((True, False), (True, False)),
        ((True, True), (True, True)),
        ((False, False), (True, True)),
    ],
    ids=["uncached", "mixed", "cached", "cached since"],
)
def test_no_completed_call_is_repeated(release, keys, then, now):
    """S30.18."""
    start(["tool.db", *keys], then, library=release, broken=True)

    stdout, stderr = start(["tool.db", *keys], now)

    assert stdout == "merge send-b A B"
    assert [line for line in stderr.splitlines() if not line.startswith("Continuing")] == []
