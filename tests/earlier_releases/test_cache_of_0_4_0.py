"""An upgrade from 0.4.0 pays for nothing again. The entries are made by that release itself."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue.encryption import new_key
from tests.earlier_releases.releases import THIS_RELEASE
from tests.helpers.earlier_releases import packages_of
from tests.script.edited import ADVICE, NO_EFFECTS, OR_PYTHON

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).with_name("cached_program.py").read_text()
BY_ARGUMENTS = ("cache=True", 'cache="arguments"')
RESULT = "-> SMALL A 0 SMALL A 1 6"


@pytest.fixture(scope="module")
def release():
    return packages_of("2c04459")


@pytest.fixture
def upgrade(release, tmp_path, monkeypatch):
    """Return a function that fills a store with 0.4.0, and that returns a function to run the script with edits."""
    monkeypatch.chdir(tmp_path)
    Path("cached_helpers.py").write_text("def shout(text): return text.upper()")
    Path("prompt").write_text("a")
    Path("source").write_text("text")

    def fill(*arguments, edits=()):
        def start(*edits, library=THIS_RELEASE):
            source = SOURCE
            for old, new in edits:
                assert old in source
                source = source.replace(old, new)
            Path("tool.py").write_text(source)
            command = [sys.executable, "-B", "tool.py", *arguments]
            environment = os.environ | {"PYTHONPATH": str(library)}
            done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
            return done.stdout.strip(), done.stderr.splitlines()

        assert start(*edits, library=release) == (f"ask ask copy times {RESULT}", [])
        return start

    return fill


@pytest.mark.parametrize("keys", [[], [new_key()]], ids=["plain", "encrypted"])
def test_its_entries_give_hits_and_then_have_names(upgrade, new_store, keys):
    """S29.19: from its first hit on, an entry covers the other modules too."""
    start = upgrade(new_store(), *keys)

    assert start() == (RESULT, [])

    Path("cached_helpers.py").write_text("def shout(text): return text")
    line = f"ask runs again, because shout has changed{OR_PYTHON}.{ADVICE}"
    assert start() == ("ask ask -> small a 0 small a 1 6", [line])


def test_a_function_with_a_large_global_takes_its_entry(upgrade):
    """S29.19: its earlier digest is taken only once such an entry is met."""
    large = 'MODEL = "small"', 'MODEL = "small"\nLARGE = [[number] for number in range(10_000)]'
    edits = [large, ("{prefix}", "{prefix * len(LARGE)}")]

    assert upgrade("tool.db", edits=edits)(*edits) == (RESULT, [])


def test_an_edit_before_the_first_hit_has_no_name_and_can_be_undone(upgrade):
    """S29.8, S29.11, S29.19."""
    start = upgrade("tool.db")

    line = f"ask runs again, because its code or globals have changed.{ADVICE}"
    assert start(('"small"', '"large"')) == ("ask ask -> LARGE A 0 LARGE A 1 6", [line])
    assert start() == (RESULT, [f"ask takes its results from before the change of MODEL.{NO_EFFECTS}"])


def test_its_files_are_still_compared(upgrade):
    """S29.19."""
    start = upgrade("tool.db")
    Path("prompt").write_text("bb")
    Path("target").unlink()

    line = f"ask runs again, because the file in PROMPT has changed.{ADVICE}"
    own = "copy runs again where a file has changed, beginning with target."
    assert start() == ("ask ask copy -> SMALL BB 0 SMALL BB 1 6", [line, own])


def test_by_arguments_a_function_takes_its_entry_and_an_edited_method_does_not(upgrade):
    """S29.12, S29.19: the entry of the method may be that of another instance."""
    start = upgrade("tool.db")
    Path("prompt").write_text("bb")
    edits = [BY_ARGUMENTS, ("os.write(", "str(); os.write(")]

    assert start(*edits) == (
        f"times {RESULT}",
        ["times runs again, because its code or globals have changed."],
    )
    # The entry now has the defaults.
    printed, lines = start(*edits, ('prefix: str = ""', 'prefix: str = "x"'))
    assert (printed, lines) == (
        "ask ask -> XSMALL BB 0 XSMALL BB 1 6",
        ["ask runs again, because the default of prefix has changed."],
    )


def test_by_arguments_an_unchanged_method_takes_its_entry_and_another_version_does_not(upgrade):
    """S29.12, S29.19."""
    start = upgrade("tool.db")

    assert start(BY_ARGUMENTS, ("version=2", "version=3")) == (
        f"copy {RESULT}",
        ["copy runs again, because version= has changed."],
    )
