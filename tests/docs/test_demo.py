"""The demo of `make run`, in a pipe."""

import re
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT
from tests.docs.quiet import twice_without_warnings

pytestmark = pytest.mark.integration


def demo(cwd, folder):
    command = [sys.executable, ROOT / "docs" / "examples" / "kill_and_resume.py", folder]
    ended = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    return ended.returncode, ended.stdout.decode().replace("\r\n", "\n")


@pytest.mark.slow
@twice_without_warnings("kill_and_resume.py", "count_lines.py")
@pytest.mark.long
def test_the_demo_is_killed_goes_on_and_then_skips_every_file(tmp_path):
    """S30.3, S30.9: and it draws no bar into a pipe."""
    for number in range(3000):
        file = tmp_path / "files" / str(number % 7) / f"{number}.txt"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("one\ntwo\n")

    status, printed = demo(tmp_path, "files")

    assert status == 0, printed
    plan, first, second, third = re.split(r"\n\d\. python count_lines.py .*\n", printed)
    assert "three times" in plan
    files, done = re.fullmatch(
        r"Killed after ([\d,]+) of the 3,000 files that it had found so far\.\n"
        r"With the 16 tasks that list and add up folders, that is ([\d,]+) of 3,016 tasks\.\n",
        first,
    ).groups()
    assert 0 <= int(done.replace(",", "")) - int(files.replace(",", "")) < 16
    assert int(done.replace(",", "")) > 1000
    assert f": {done} of 3,016 tasks are done" in second
    assert "\n3,000 files with 6,000 lines\n" in second
    assert third.startswith("3,000 files with 6,000 lines\n")
    assert "skipped 3,000 of 3,000 files" in third
    assert third.endswith(" run\n")
    assert "\r" not in printed

    (tmp_path / "empty").mkdir()
    assert demo(tmp_path, "empty")[0] == 0


def test_the_demo_ends_at_a_folder_that_does_not_exist(tmp_path):
    status, printed = demo(tmp_path, "missing")

    assert status == 1
    assert printed.count("give a folder that exists") == 1
