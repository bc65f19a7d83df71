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


def test_a_result_that_has_become_json_until_it_is_annotated(edited):
    """S29.15."""
    source = ROW + function("[Row(1)]", options="cache='arguments'").replace(" -> object", "")

    first, hit = edited(source), edited(source)

    assert hit[:2] == ([{"number": 1}], 0)
    assert has_only(first, "-> list[script.Row]")
    assert has_only(hit, "-> list[script.Row]")
    assert edited(source.replace("f()", "f() -> list[Row]"))[1:] == (0, [], [])


def test_a_path_that_0_5_0_has_stored_as_json(edited):
    """S29.15."""
    source = function("Path('out').touch() or Path('out')")
    edited(source)
    drop_notes(edited.storage)

    assert has_only(edited(source), "annotate the function with -> Path")


def test_a_result_that_was_json_already_gets_no_warning(edited):
    """S29.15."""
    source = function("{'a': [1]}").replace(" -> object", "")

    assert [edited(source).warnings for _ in range(2)] == [[], []]


TOOL = """
class Api:
    def close(self): pass
class Tool:
    def __init__(self):
        self.kept, self.count, self.seen, self.is_busy = None, 0, [], False
    def wait(self):
        return self.count + 1
    def load(self):
        self.kept = [1]
    @task(cache={cache})
    def f(self) -> int:
        world.enter("f")
        {statement}
        return 1
"""


def run_twice(edited, statement, cache="True"):
    source = ROW + TOOL.format(statement=statement, cache=cache)
    runs = [edited(source, "Tool().f.bind()") for _ in range(2)]
    assert [one.calls for one in runs] == [1, 0]
    return runs


@pytest.mark.parametrize("cache", ["True", "'arguments', version=1"])
@pytest.mark.parametrize(
    "statement",
    [
        "self.kept = {1: 2}; len(self.kept)",
        "self.kept, _ = Row(1), 2",
        "self.load()",
        "self.load(); len(self.kept)",
    ],
)
def test_data_that_a_method_sets_on_its_instance(edited, statement, cache):
    """S29.15."""
    assert all(has_only(one, "'f' sets self.kept, which") for one in run_twice(edited, statement, cache))


@pytest.mark.parametrize(
    "statement",
    [
        "self.count += 1",
        "self.count = self.count + 1",
        "self.seen.append(1); self.seen += [2]",
        "self.kept = Api()",
        "self.kept = [threading.Lock()]",
        "self.kept = self.kept or [1]",
        "if self.kept is None: self.load()",
        "if not self.kept: self.load()",
        "if not hasattr(self, 'new'): self.new = 1",
        "self.is_busy = True; self.is_busy = False",
        "Tool().load()",
        "self.wait(); self.count = 7",
    ],
)
def test_a_counter_a_client_and_what_is_filled_on_first_use_get_no_warning(edited, statement):
    """S29.15."""
    assert [one.warnings for one in run_twice(edited, statement)] == [[], []]


def test_a_corrected_method_gets_no_warning_for_its_old_result(edited):
    """S29.12, S29.15."""
    run_twice(edited, "self.kept = 1", "'arguments'")

    hit = edited(TOOL.format(statement="pass", cache="'arguments'"), "Tool().f.bind()")

    assert hit[1:] == (0, [], [])


def test_a_file_that_the_call_writes_into_a_new_folder_gets_no_warning(edited):
    """S29.14: not even after a later call has added to it."""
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
    """S29.14."""
    Path("prompts").mkdir()
    Path("prompts/ask.txt").write_text("old")
    source = function("Path('prompts', 'ask.txt').read_text()")
    edited(source)
    drop_notes(edited.storage)
    assert edited(source).warnings == []

    os.utime("prompts/ask.txt", (time.time() + 60,) * 2)

    assert has_only(edited(source), "'ask.txt'")
