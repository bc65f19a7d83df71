"""Some things show only while a function runs. The run that takes its old result needs those warnings too."""

import json
import os
import time
from pathlib import Path

import pytest

from durable_queue import TaskFailedError
from tests.script.edited import function

READS = function("Path(name).read_text()", parameters="name: str")
FILE_NAME = "a str among the arguments of 'f' names a file"
ROW = "@dataclasses.dataclass\nclass Row:\n    number: int\n"


def drop_notes(storage):
    """Give the entries the form of 0.5.0."""
    for name, entry in storage._entries.items():
        results = json.loads(entry.text)
        for result in results:
            result.pop("changed_texts", None)
        storage._entries[name] = entry._replace(text=json.dumps(results))


def has_only(run, words):
    return [words in text for text in run.warnings] == [True]


@pytest.mark.parametrize("release", ["this", "0.5.0"])
@pytest.mark.parametrize("call", ["f.bind('a.csv')", "f.bind(same.bind('a.csv').output)"])
def test_a_file_name_in_a_str_argument(edited, release, call):
    """S29.6."""
    source = READS + "@task\ndef same(name: str) -> str: return name"
    Path("a.csv").write_text("old")
    edited(source, call)
    if release == "0.5.0":
        drop_notes(edited.storage)
    Path("a.csv").write_text("newer")

    hit = edited(source, call)

    assert hit[:2] == ("old", 0)
    assert has_only(hit, FILE_NAME)


def test_a_file_name_is_noted_for_the_calls_that_were_not_checked(edited):
    """S29.6: only the first call of a function is."""
    Path("a.csv").write_text("b.csv")
    Path("b.csv").write_text("text")
    edited(READS, "f.bind(f.bind('a.csv').output)")
    Path("b.csv").unlink()

    assert has_only(edited(READS, "f.bind('b.csv')"), FILE_NAME)


@pytest.mark.parametrize("release", ["this", "0.5.0"])
def test_a_file_name_in_a_run_that_goes_on(edited, release):
    """S29.6."""
    source = READS + "@task\ndef last(text: str) -> str: return text + Path('b').read_text()"
    call = "last.bind(f.bind('a.csv').output)"
    Path("a.csv").write_text("old")
    with pytest.raises(TaskFailedError):
        edited(source, call)
    if release == "0.5.0":
        drop_notes(edited.storage)
    Path("b").touch()

    assert has_only(edited(source, call), FILE_NAME)


def test_a_name_under_which_the_script_saves_the_result_gets_no_warning(edited):
    """S29.6."""
    source = function("name.upper()", parameters="name: str")
    Path("page.html").write_text(edited(source, "f.bind('page.html')").result)

    assert edited(source, "f.bind('page.html')")[1:] == (0, [], [])


def test_a_name_of_a_returned_file_gets_no_warning_in_an_entry_of_0_5_0(edited):
    """S29.6."""
    source = function("Path(name).touch() or Path(name)", parameters="name: str").replace("object", "Path")
    edited(source, "f.bind('page.html')")
    drop_notes(edited.storage)

    assert edited(source, "f.bind('page.html')")[1:] == (0, [], [])


def test_a_result_without_an_annotation_keeps_its_class(edited):
    source = ROW + function("[Row(1)]", options="cache='arguments'").replace(" -> object", "")

    first, hit = edited(source), edited(source)

    assert (repr(hit.result), hit.calls, first.warnings + hit.warnings) == ("[Row(number=1)]", 0, [])
    assert edited(source.replace("f()", "f() -> list[Row]"))[1:] == (0, [], [])


def test_a_result_that_was_json_already_gets_no_warning(edited):
    source = function("{'a': [1]}").replace(" -> object", "")

    assert [edited(source).warnings for _ in range(2)] == [[], []]


def test_a_file_that_the_call_writes_into_a_new_folder_gets_no_warning(edited):
    """That also holds after a later call has added to the folder."""
    source = """
@task(cache=True)
def f() -> int:
    os.makedirs("logs", exist_ok=True)
    with open(os.path.join("logs", "calls.log"), "a") as log:
        return log.write("called")
"""

    first = edited(source)
    os.utime("logs/calls.log", (time.time() + 60,) * 2)

    assert (first.warnings, edited(source).warnings) == ([], [])


def test_an_entry_of_0_5_0_warns_of_a_file_in_a_folder_once_that_is_edited(edited):
    Path("prompts").mkdir()
    Path("prompts/ask.txt").write_text("old")
    source = function("Path('prompts', 'ask.txt').read_text()")
    edited(source)
    drop_notes(edited.storage)
    assert edited(source).warnings == []

    os.utime("prompts/ask.txt", (time.time() + 60,) * 2)

    assert has_only(edited(source), "'ask.txt'")
