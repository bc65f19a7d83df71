"""The program with sub-commands of docs/how-to/resume-a-script.md."""

import gzip
import os
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT
from tests.docs.quiet import twice_without_warnings
from tests.helpers.platforms import needs_linux
from tests.helpers.waiting import until

pytestmark = [pytest.mark.slow, needs_linux]

PROGRAM = [sys.executable, ROOT / "docs" / "examples" / "compress.py"]


@twice_without_warnings("compress.py")
def test_only_work_runs_tasks(tmp_path):
    def call(*arguments):
        output = subprocess.check_output([*PROGRAM, *arguments], cwd=tmp_path, text=True, timeout=60)
        return [line.strip() for line in output.splitlines()]

    os.mkfifo(tmp_path / "pipe")  # its task runs until the test writes to it
    (tmp_path / "a").write_text("text")
    call("add", "pipe")
    assert call("status") == ["pipe pending"]

    with subprocess.Popen([*PROGRAM, "work"], cwd=tmp_path) as work:
        try:
            until(lambda: call("status") == ["pipe running"])
            call("add", "a")
            assert call("status") == ["pipe running", "a pending"]

            (tmp_path / "pipe").write_text("")
            until(lambda: call("status") == ["pipe completed", "a completed"])
            work.terminate()
            assert work.wait(60) == 0
        finally:
            work.kill()
    assert gzip.decompress((tmp_path / "a.gz").read_bytes()) == b"text"
