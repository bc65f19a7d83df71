"""Which results the cache keeps, and which of them a call takes."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue import MemoryQueueStorage, TaskFailedError, run, task
from durable_queue._cache import entries
from tests.docs.pages import ROOT
from tests.script import world
from tests.script.edited import ADVICE, NO_EFFECTS, function

pytestmark = pytest.mark.medium

BY_ARGUMENTS = "cache='arguments'"


def with_model(model, body="MODEL", **options):
    return f"MODEL = {model!r}" + function(body, **options)


def paid_for(edited, models):
    """Run with each model in turn; return those for which the function was called."""
    runs = [edited(with_model(model)) for model in models]
    assert [one.result for one in runs] == list(models)
    return "".join(one.result for one in runs if one.calls)


@pytest.mark.parametrize(("models", "paid"), [("abcabc", "abc"), ("abcda", "abcda"), ("abcadab", "abcdb")])
def test_the_three_results_that_were_used_last_are_kept(edited, models, paid):
    """S29.8."""
    assert paid_for(edited, models) == paid


def test_only_the_run_that_goes_back_says_so(edited):
    """S29.8."""
    paid_for(edited, "ab")

    lines = [edited(with_model("a")).lines for _ in range(2)]

    assert lines == [[f"f takes its results from before the change of MODEL.{NO_EFFECTS}"], []]


@pytest.mark.parametrize(
    ("rows", "starts"),
    [
        ([0, 1], ["f takes its results from", "Some calls of f run again, because MODEL"]),
        ([1, 0], ["f runs again, because MODEL", "Some calls of f take their results from"]),
    ],
)
def test_the_second_line_about_a_function_is_about_some_calls(edited, rows, starts):
    """S29.8, S29.11."""
    root = """
@task
def table(rows: list[int]) -> object:
    last = 1
    for row in rows:
        last = f.bind(row, last).output
    return last
"""
    for model, asked in ("a", [0]), ("b", rows), ("a", rows):
        source = with_model(model, "MODEL and 1", parameters="row: int, before: object") + root
        last = edited(source, f"table.bind({asked})")

    assert [line[: len(start)] for line, start in zip(last.lines, starts, strict=True)] == starts


def test_an_earlier_version_has_its_results_still(edited):
    """S29.8."""
    runs = [edited(function("1", options=f"cache=True, version={version}")) for version in (1, 1, 2, 1)]

    assert [one.calls for one in runs] == [1, 0, 1, 0]


def test_two_instances_keep_their_results(edited):
    """S29.8."""
    source = """
@dataclasses.dataclass
class Tool:
    model: str
    @task(cache=True)
    def f(self) -> str:
        world.enter("f")
        return self.model
"""
    runs = [edited(source, f"Tool({model!r}).f.bind()") for model in "abab"]

    assert [one[:2] for one in runs] == [("a", 1), ("b", 1), ("a", 0), ("b", 0)]


@pytest.mark.parametrize("results", ["None", "None if MODEL == 'a' else 1", "None if MODEL == 'b' else 1"])
def test_a_function_that_returns_none_has_its_effect_again(edited, results):
    """S29.8."""
    for model in "aba":
        edited(with_model(model, f"[Path('out').write_text(MODEL), {results}][1]"))

        assert Path("out").read_text() == model


def test_a_returned_file_is_written_again_on_the_way_back(edited):
    """S29.3, S29.8, S29.11: the line names the cause, and not the overwritten file."""
    for model in "a", "bb", "a":
        source = with_model(model, "[Path('out').write_text(MODEL), Path('out')][1]")
        last = edited(source.replace("-> object", "-> Path"))

    assert last[1:] == (1, [f"f runs again, because MODEL has changed.{ADVICE}"], [])
    assert Path("out").read_text() == "a"


def test_older_results_make_room_for_a_large_one(edited, monkeypatch):
    """S29.8."""
    monkeypatch.setattr(entries, "MOST_CHARACTERS", 25_000)

    runs = [edited(with_model(model, "MODEL * 10_000")) for model in "abcba"]

    assert [one.calls for one in runs] == [1, 1, 1, 0, 1]


FILLED_BY_CALLS = {
    "own class": "API = None\nclass Api: pass\ndef use():\n global API\n API = API or Api()",
    "dict": "CLIENTS = {}\ndef use():\n if 1 not in CLIENTS: CLIENTS[1] = threading.Lock()",
    "counter": "N = 0\ndef use():\n global N\n N += 1\n assert N < 9",
}


@pytest.mark.parametrize("case", FILLED_BY_CALLS)
def test_what_the_first_stage_fills_does_not_repeat_the_second(edited, case):
    """S29.5: in the second run the first stage is skipped, and fills nothing."""
    source = "from helpers import use" + function("use()", parameters="_: object")
    source += "@task(cache=True)\ndef first() -> None: use()"

    runs = [edited(source, "f.bind(first.bind().output)", helpers=FILLED_BY_CALLS[case]) for _ in range(2)]

    assert [one[1:] for one in runs] == [(1, [], []), (0, [], [])]


def test_what_an_uncached_task_sets_between_two_stages_is_compared(edited):
    """S29.5."""
    source = """
class Tool:
    def __init__(self):
        self.weight = None
    @task(cache=True)
    def load(self) -> int:
        return 1
    @task
    def fit(self, _: int, weight: int) -> int:
        self.weight = weight
        return 0
    @task(cache=True)
    def predict(self, _: int) -> int:
        return self.weight
tool = Tool()
"""
    call = "tool.predict.bind(tool.fit.bind(tool.load.bind().output, {}).output)"

    assert [edited(source, call.format(weight)).result for weight in (1, 2)] == [1, 2]


def test_an_unfinished_run_goes_back_to_the_result_from_before_an_edit(edited):
    """S29.8, S30.2: the cache has a result that fits, and the task of the last start has another."""
    root = """
@task
def mail() -> int:
    return 0
@task
def last(result: object, _mail: int) -> object:
    world.enter("last")
    return result
"""
    call = "last.bind(f.bind().output, mail.bind().output)"
    edited(with_model("a") + root, call)
    world.broken.add("last")
    with pytest.raises(TaskFailedError):
        edited(with_model("b") + root, call)
    world.broken.clear()

    last = edited(with_model("a") + root, call)

    assert last.result == "a"
    assert f"f takes its results from before the change of MODEL.{NO_EFFECTS}" in last.lines


@pytest.mark.slow
@pytest.mark.long
def test_a_hundred_edits_leave_the_file_as_large_as_five(edited):
    """S29.8."""
    rows = "\n@task\ndef rows() -> list[object]:\n    return [f.bind(row).output for row in range(3)]"
    edited.storage, sizes = "run.db", []
    for number in range(100, 200):
        source = with_model(number, "str(MODEL) * 5000", parameters="row: int") + rows
        assert edited(source, "rows.bind()").calls == 3
        sizes.append(Path("run.db").stat().st_size)

    assert sizes[-1] <= 1.1 * sizes[4]


READER = """
from pathlib import Path
from durable_queue import run, task

@task(cache=True)
async def read(file: Path) -> str:
    print(file.name)
    return file.read_text()

paths = [Path("../outside").resolve(), Path("inside").resolve(), Path("../relative")]
assert run([read.bind(path) for path in paths], "run.db") == ["a", "b", "c"]
"""


@pytest.mark.slow
def test_a_copied_store_keeps_the_results_whose_paths_lead_to_the_same_files(monkeypatch):
    """S29.2: the script has another folder and name. A relative path needs the same working directory."""
    monkeypatch.setenv("PYTHONPATH", str(ROOT))

    def files_read(folder, script):
        Path(folder, script).write_text(READER)
        return sorted(subprocess.check_output([sys.executable, script], cwd=folder, text=True).split())

    Path("original").mkdir()
    Path("outside").write_text("a")
    Path("original/inside").write_text("b")
    Path("relative").write_text("c")
    assert files_read("original", "draft.py") == ["inside", "outside", "relative"]

    shutil.copytree("original", "copy")

    assert files_read("copy", "final.py") == ["inside", "relative"]


# When only the arguments decide


def test_code_and_globals_do_not_decide(edited):
    """S29.12: the result of ``cache=True`` is kept, and is still known to be of the earlier code."""
    edited(with_model("a"))

    assert edited(with_model("b", "[MODEL]", options=BY_ARGUMENTS)) == ("a", 0, [], [])
    assert edited(with_model("a")) == ("a", 0, [], [])
    assert edited(with_model("b")).result == "b"


def test_its_results_serve_the_other_option_too(edited):
    """S29.12."""
    edited(with_model("a", options=BY_ARGUMENTS))

    assert [edited(with_model(model))[:2] for model in "ab"] == [("a", 0), ("b", 1)]


@pytest.mark.parametrize(("model", "result"), [("a", "a"), ("b", "b"), ("c", "b")])
def test_it_takes_the_result_that_differs_least_and_then_the_newest(edited, model, result):
    """S29.12."""
    paid_for(edited, "ab")

    assert edited(with_model(model, "[MODEL]", options=BY_ARGUMENTS))[:2] == (result, 0)


def test_the_files_of_the_call_decide_and_those_in_globals_do_not(edited):
    """S29.12."""
    source = "PROMPT = Path('prompt')" + function(
        "PROMPT.read_text() + row.read_text()", options=BY_ARGUMENTS, parameters="row: Path"
    )
    results = []
    for texts in {"prompt": "a", "row": "1"}, {"prompt": "bb"}, {"row": "22"}:
        for name, text in texts.items():
            Path(name).write_text(text)
        results.append(edited(source, "f.bind(Path('row'))").result)

    assert results == ["a1", "a1", "bb22"]


def test_a_default_that_the_call_does_not_use_does_not_decide(edited):
    """S29.12."""
    sources = [function("size", options=BY_ARGUMENTS, parameters=f"size: int = {size}") for size in (1, 2)]

    assert [edited(source, "f.bind(5)").calls for source in sources] == [1, 0]


def test_a_logger_that_is_added_to_the_instance_does_not_decide(edited):
    """S29.12."""
    source = """
class Tool:
    def __init__(self):
        self.model = "a"
        {}
    @task(cache="arguments")
    def f(self) -> str:
        world.enter("f")
        return self.model
"""
    runs = [edited(source.format(line), "Tool().f.bind()") for line in ("", "self.log = logging.getLogger()")]

    assert [one.calls for one in runs] == [1, 0]


@pytest.mark.parametrize(("value", "shown"), [("args", "'args'"), (1, "int")])
def test_another_value_of_the_option_is_refused(value, shown):
    @task(cache=value)
    def f() -> None: ...

    with pytest.raises(TypeError, match=f'cache must be True, False or "arguments", not {shown}'):
        run(f.bind(), MemoryQueueStorage())


def test_a_result_without_an_annotation_keeps_its_class(edited):
    source = "@dataclasses.dataclass\nclass Row:\n    number: int\n"
    source += function("[Row(1)]", options="cache='arguments'").replace(" -> object", "")

    first, hit = edited(source), edited(source)

    assert (repr(hit.result), hit.calls, first.warnings + hit.warnings) == ("[Row(number=1)]", 0, [])
    assert edited(source.replace("f()", "f() -> list[Row]"))[1:] == (0, [], [])
