"""The tool of docs/how-to/command-line-tools.md."""

import gzip
import os
import subprocess
import sys

import pytest

from durable_queue import BlockingQueue
from tests.docs.pages import ROOT
from tests.docs.quiet import twice_without_warnings
from tests.helpers.platforms import needs_linux
from tests.helpers.support import Work
from tests.helpers.waiting import until

pytestmark = [pytest.mark.slow, needs_linux]

PROGRAM = [sys.executable, ROOT / "docs" / "examples" / "compress.py"]


@twice_without_warnings("compress.py", expected=[".*FileNotFoundError.*"])
def test_add_status_cancel_stop_and_retry(tmp_path, monkeypatch):
    def call(*arguments):
        output = subprocess.check_output([*PROGRAM, *arguments], cwd=tmp_path, text=True, timeout=60)
        return [line.strip() for line in output.splitlines()]

    monkeypatch.setenv("HOME", str(tmp_path))
    os.mkfifo(tmp_path / "pipe")  # its task runs until the test writes to it
    with BlockingQueue(tmp_path / ".compress.db", start=False) as queue:
        pipe, again, missing = call("add", "pipe", "pipe", "a")
        with (tmp_path / "pipe").open("w") as writer:
            until(lambda: queue.counts()["failed"])
            failed, running = call("status")
            call("cancel", pipe)
            writer.write("text")
        assert again == pipe
        assert failed.startswith(f"{missing} a Failed [Errno 2]")
        assert running == f"{pipe} pipe Running"
        until(lambda: queue.consumer() is None)

        assert call("stop") == ["no worker is running"]
        queue.register(Work, print)
        later = queue.enqueue(Work(1), delay=3600)
        call("add")
        assert (call("stop"), queue.consumer()) == (["stopped"], None)
        queue.cancel(later)
        queue.delete(later)

        (tmp_path / "a").write_text("text")
        call("retry", missing)
        until(lambda: queue.consumer() is None)
    assert call("status") == [f"{missing} a Completed", f"{pipe} pipe Cancelled"]
    assert gzip.decompress((tmp_path / "a.gz").read_bytes()) == b"text"
    assert not (tmp_path / "pipe.gz").exists()
