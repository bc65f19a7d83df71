"""The entries of 0.9.0 stay hits, and are no less safe than they were. They are made by that release itself."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cache.in_a_script.rows import put
from tests.earlier_releases.releases import COMMITS, THIS_RELEASE
from tests.helpers.earlier_releases import packages_of

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).with_name("reading_program.py").read_text()
CLEAN = "def clean(text): return text"
TEXTS = ["source.txt", "template.txt", "prompt.txt", "prompts/ask.txt"]


def start(*edits, arguments=(), library=THIS_RELEASE):
    """Run the program with some edits, and return the functions that it has called, and its stderr."""
    source = SOURCE
    for old, new in edits:
        assert old in source
        source = source.replace(old, new)
    Path("tool.py").write_text(source)
    environment = os.environ | {"PYTHONPATH": str(library), "API_KEY": "first"}
    command = [sys.executable, "-B", "tool.py", *arguments]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    return done.stdout.split(), done.stderr


@pytest.fixture(autouse=True)
def _filled(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    put(dict.fromkeys(TEXTS, "old") | {"helper.py": CLEAN, "space/text.py": CLEAN})
    called, said = start(library=packages_of(COMMITS["0.9.0"]))
    assert len(called) == 11, said


def test_each_entry_is_a_hit_and_each_run_names_what_was_not_compared():
    """S29.20."""
    for _ in "12":
        called, said = start()

        assert called == []
        assert dict(re.findall(r"'(\w+)' takes a result of an earlier release, .* compared (.+);", said)) == {
            "values": "PROMPT and CONTEXT",
            "model": "MODEL",
            "late": "the module helper",
            "namespace": "clean",
            "constant": "a file that its code names",
            "joined": "'ask.txt'",
            "argument": "a file that an argument names",
        }


def test_by_arguments_each_entry_is_a_hit_after_an_edit():
    """S29.12, S29.20."""
    assert start(("CACHE = True", "CACHE = 'arguments'"), ("print(name)", "print(name, end='\\n')"))[0] == []


def test_what_that_release_has_compared_is_still_compared_and_named():
    """S29.11, S29.20."""
    put({"template.txt": "newer"})

    called, said = start(('= "first", 1', '= "first", 2'), ("size: int = 1", "size: int = 2"))

    assert called == ["ordinary", "default", "method"]
    assert re.findall(r"because (.+) ha(?:s|ve) changed", said) == [
        "the file in TEMPLATE",
        "the default of size",
        "self.rate and Tool",
    ]


def test_a_miss_of_a_function_with_a_model_is_refused_until_the_step_in_the_changelog_is_taken():
    """S29.5."""
    new_row = 'model.bind("a")', 'model.bind("a"), model.bind("b")'
    called, said = start(new_row)
    assert (called, "cannot compare the contents of MODEL" in said) == ([], True)

    assert start(new_row, ("CACHE)\ndef model", "CACHE, version=1)\ndef model"))[0] == ["model"]


def test_forget_finds_an_entry_whose_call_has_spelled_out_a_default():
    """S29.24."""
    assert start(arguments=["forget"])[0] == ["1", "default"]
