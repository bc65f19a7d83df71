"""A state file gives all its hits after an upgrade, and after going back. Each release writes its own file."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue.encryption import new_key
from tests.compat.releases import BOTH_WAYS

pytestmark = pytest.mark.slow

PINNED = Path(__file__).parents[1] / "caching" / "pinned"
SCRIPT = """
import sys
import durable_queue
from durable_queue.encryption import Keys
from pinned_program import PAID, TASKS, Row, everything

keys = Keys(sys.argv[1:]) if sys.argv[1:] else None
labels = durable_queue.run(everything.bind(Row(1), fails=False), "tool.db", tasks=TASKS, encryption=keys)
print(durable_queue.__file__, " ".join(sorted(labels)), " ".join(sorted(PAID)), sep="\\n")
"""


def start(release, folder, keys):
    """Return the labels of all calls, and of those that were paid for."""
    environment = os.environ | {"PYTHONPATH": f"{release}{os.pathsep}{PINNED}", "PINNED_MODEL": "small"}
    command = [sys.executable, "-c", SCRIPT, *keys]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    library, labels, paid = done.stdout.splitlines()
    assert Path(library).parents[1] == release
    return labels, paid


@pytest.mark.parametrize(
    "keys", [[], pytest.param([new_key()], marks=pytest.mark.long)], ids=["plain", "encrypted"]
)
@pytest.mark.parametrize(
    ("writer", "reader"), [("0.4.0", "this"), ("0.5.0", "this"), ("this", "0.5.0"), *BOTH_WAYS]
)
def test_no_call_is_paid_for_again(source_of, tmp_path, writer, reader, keys):
    """S29.19, S29.20."""
    # It gives the results a warning to keep.
    (tmp_path / "prompts").mkdir()
    (tmp_path / "prompts" / "ask.txt").write_text("text")
    labels, paid = start(source_of(writer), tmp_path, keys)
    assert paid == labels

    assert start(source_of(reader), tmp_path, keys) == (labels, "")
