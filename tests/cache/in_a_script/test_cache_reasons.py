"""The line that says why cached calls run again."""

import logging
import os
import sys
from pathlib import Path

import pytest

from durable_queue import BlockingQueue
from tests.cache.edits import sides
from tests.script.edited import ADVICE, OR_PYTHON, function

TOOL = """
class Tool:
    KIND = {kind}
    def __init__(self, model):
        self.model, self.lock = model, threading.Lock()
    @task(cache=True)
    def f(self) -> object:
        world.enter("f")
        return [self.model, self.KIND]
"""

EDITS = {
    "its code has": function("«1¦2»"),
    "MODEL has": "MODEL = «1¦2»" + function("MODEL"),
    "build and MODEL have": "MODEL = «1¦2»\ndef build(): return «1¦2»" + function("[build(), MODEL]"),
    "inner has": "def inner(): return «1¦2»\ndef outer(): return inner()" + function("outer()"),
    "kept has": "@functools.cache\ndef kept(): return «1¦2»" + function("kept()"),
    "TABLE has": "TABLE = [lambda: «1¦2»]" + function("TABLE[0]()"),
    "OPTIONS['size'] has": "OPTIONS = {'size': «1¦2», 'other': «1¦2»}" + function("OPTIONS['size']"),
    "Api.get has": "class Api:\n def get(self): return «1¦2»" + function("Api().get()"),
    "Api.URL has": "class Api: URL = «1¦2»" + function("Api.URL"),
    "Api has": "class Api:\n def __len__(self): return «1¦2»" + function("len(Api())"),
    "A, B, C and 2 more have": "A = B = C = D = E = «1¦2»" + function("[A, B, C, D, E]"),
}
OF_BYTECODE = {"its code", "inner", "kept", "TABLE", "Api.get", "Api", "build"}
"""The names of functions and classes, which a patch release of Python may compile differently."""


@pytest.mark.parametrize("names", EDITS)
def test_the_line_names_what_has_changed(edited, names):
    """S29.11: neither the first run nor an unchanged one writes anything."""
    before, after = sides(EDITS[names])
    assert [edited(before)[1:] for _ in range(2)] == [(1, [], []), (0, [], [])]

    cause = OR_PYTHON if names.removesuffix(" has") in OF_BYTECODE else ""
    assert edited(after)[1:] == (1, [f"f runs again, because {names} changed{cause}.{ADVICE}"], [])


def test_a_global_that_only_an_edit_has_brought_in_is_not_named(edited):
    """S29.11: the function that reads it is."""
    source = "MODEL = 1\nlog = logging.getLogger()\ndef build(): return MODEL" + function(
        "[build()«¦, MODEL, log.info('')»]"
    )
    before, after = sides(source)
    edited(before)

    assert edited(after).lines == [f"f runs again, because its code has changed{OR_PYTHON}.{ADVICE}"]


@pytest.mark.parametrize("values", [("old secret", "new secret"), (None, "secret"), ("secret", None)])
def test_a_variable_of_the_environment_is_named_without_its_value(edited, monkeypatch, values):
    """S29.11."""
    for value in values:
        monkeypatch.setenv("ACCOUNT", value) if value else monkeypatch.delenv("ACCOUNT", raising=False)
        last = edited(function("len(os.getenv('ACCOUNT', ''))"))

    assert last.lines == [f"f runs again, because ACCOUNT has changed.{ADVICE}"]


def test_a_file_is_named_by_its_global(edited):
    """S29.11."""
    source = "PROMPT, HERE = Path('a'), Path()" + function("PROMPT.read_text() + (HERE / 'b').read_text()")
    Path("a").write_text("a")
    Path("b").write_text("b")
    edited(source)

    for file, name in ("a", "PROMPT"), ("b", "HERE"):
        Path(file).write_text("longer")
        assert edited(source).lines == [f"f runs again, because the file in {name} has changed.{ADVICE}"]


@pytest.mark.parametrize("cache", [True, "arguments"])
@pytest.mark.parametrize(
    ("names", "source", "call"),
    [
        ("version= has", function("1", options="cache=True, version=«1¦2»"), "f.bind()"),
        ("the default of size has", function("size", parameters="size: int = «1¦2»"), "f.bind()"),
        ("self.model has", TOOL.format(kind=1), "Tool(«1¦2»).f.bind()"),
        ("the instance has", TOOL.format(kind=1) + "class Other(Tool): pass", "«Tool¦Other»(1).f.bind()"),
    ],
)
def test_there_is_no_advice_where_the_other_option_would_not_help(edited, cache, names, source, call):
    """S29.11, S29.12."""
    for one in zip(sides(source.replace("cache=True", f"cache={cache!r}")), sides(call), strict=True):
        last = edited(*one)

    assert last[1:] == (1, [f"f runs again, because {names} changed."], [])


def test_another_version_of_python_is_named_alone(edited, monkeypatch):
    """S29.11: all bytecode differs then."""
    with monkeypatch.context() as patch:
        patch.setattr("durable_queue._cache.code.code.PYTHON_VERSION", "3.10")
        edited(function("1"))

    assert edited(function("2")).lines == [
        f"f runs again, because the version of Python has changed.{ADVICE}"
    ]


@pytest.mark.parametrize(
    ("source", "call"),
    [
        (function("file.read_text()", parameters="file: Path"), "f.bind(Path('a'))"),
        ("FILE = Path('a')" + function("FILE.read_text()"), "f.bind()"),
    ],
    ids=["argument", "global"],
)
def test_a_project_that_has_moved_is_told_so(edited, source, call):
    """S29.11."""
    Path("draft").mkdir()
    Path("draft/a").write_text("text")
    os.chdir("draft")
    edited(source, call)
    os.chdir("..")
    Path("draft").rename("final")
    os.chdir("final")

    assert edited(source, call) == (
        "text",
        1,
        ["f runs again, because the working directory has changed."],
        [],
    )


def test_other_arguments_get_no_line(edited):
    """S29.11: neither does a call that is new in another working directory."""
    source = function("file.exists()", parameters="file: Path")
    edited(source, "f.bind(Path('a'))")
    Path("folder").mkdir()
    runs = [edited(source, f"f.bind(Path({name!r}))") for name in "bd"]
    os.chdir("folder")
    runs.append(edited(source, "f.bind(Path('c'))"))

    assert [one[1:] for one in runs] == [(1, [], [])] * 3


def test_each_function_has_one_line_before_its_first_call(edited):
    """S29.11."""
    source = """
import sys
MODEL = {}
@task(cache=True)
def f(row: int) -> int:
    print("call", file=sys.stderr)
    return MODEL
@task
def rows() -> list[int]:
    return [f.bind(row).output for row in range(3)]
"""
    edited(source.format(1), "rows.bind()")

    lines = edited(source.format(2), "rows.bind()").lines

    assert lines == [f"f runs again, because MODEL has changed.{ADVICE}", "call", "call", "call"]


def test_the_line_compares_with_the_result_that_differs_least(edited):
    """S29.11: that is not the one which was used last."""
    source = "A, B, C = {}" + function("[A, B, C]")
    edited(source.format((1, 1, 1)))
    edited(source.format((2, 2, 1)))

    assert edited(source.format((1, 1, 2))).lines == [f"f runs again, because C has changed.{ADVICE}"]


def test_a_result_that_no_longer_fits_the_return_annotation_is_explained(edited):
    """S29.11, S29.12."""
    source = function("{}", options="cache='arguments'")
    edited(source.format("'a'"))

    last = edited(source.format("1").replace("-> object", "-> int"))

    said = "f runs again, because its stored result cannot be read ($: must be an integer, not a string)."
    assert last == (1, 1, [said], [])


def test_a_program_with_more_names_than_are_stored_still_gets_a_line(edited):
    """S29.11."""
    names = [f"A{number}" for number in range(150)]
    source = f"{' = '.join(names)} = 0\nA149 = «1¦2»" + function(" + ".join(names))

    last = [edited(one) for one in sides(source)][-1]

    assert last[:3] == (2, 1, [f"f runs again, because other code or globals have changed.{ADVICE}"])


def test_a_queue_logs_the_line_and_the_reason_for_each_miss(edited, caplog, capsys):
    """S29.11."""
    caplog.set_level(logging.DEBUG, "durable_queue")
    for model, rows in (1, [0, 1]), (2, [0, 1, 2]):
        caplog.clear()
        f = edited.load(f"MODEL = {model}" + function("MODEL", parameters="row: int")).f
        with BlockingQueue(edited.storage, tasks=[f]) as queue:
            for row in rows:
                queue.result(queue.enqueue(f.bind(row)))

    said = [
        (one.levelname, one.message.partition("in the cache: ")[2] or one.message)
        for one in caplog.records
        if "cache" in one.message
    ]
    assert said == [
        ("DEBUG", "MODEL has changed"),
        ("INFO", f"f runs again, because MODEL has changed.{ADVICE}"),
        ("DEBUG", "MODEL has changed"),
        ("DEBUG", "no result is stored for its arguments"),
    ]
    assert capsys.readouterr().err == ""


# The whole program

HELPERS = {
    "imported name": ("from helpers import build", "build()", "def build(): return «1¦2»", "build"),
    "attribute of the module": ("import helpers", "helpers.build()", "def build(): return «1¦2»", "build"),
    "global of a helper": ("import helpers", "helpers.build()", "N = «1¦2»\ndef build(): return N", "N"),
    "class": (
        "from helpers import Api",
        "Api().get()",
        "class Api:\n def get(self): return «1¦2»",
        "Api.get",
    ),
    "instance": (
        "from helpers import api",
        "api.get()",
        "class Api:\n def get(self): return self.held[0][0]\napi = Api()\napi.held = [[«1¦2»]]",
        "api",
    ),
}
if sys.version_info >= (3, 15):  # noqa: UP036 - `.ci/windows` may have to test with Python 3.14
    HELPERS["lazy name"] = ("lazy from helpers import SIZE", "SIZE", "SIZE = «1¦2»", "SIZE")
    HELPERS["lazy module"] = ("lazy import helpers", "helpers.build()", "def build(): return «1¦2»", "build")


@pytest.mark.parametrize("case", HELPERS)
def test_an_edit_in_another_module_of_the_user_is_seen(edited, case):
    """S29.4, S29.5."""
    statement, body, helpers, name = HELPERS[case]
    before, after = sides(helpers)

    runs = [edited(statement + function(body), helpers=one) for one in (before, before, after)]

    line = f"f runs again, because {name} has changed{OR_PYTHON if name in OF_BYTECODE else ''}.{ADVICE}"
    assert runs == [(1, 1, [], []), (1, 0, [], []), (2, 1, [line], [])]


@pytest.mark.parametrize(
    ("package", "is_frozen", "calls"), [("library", False, 0), ("tool", False, 1), ("tool", True, 1)]
)
def test_installed_code_counts_only_in_the_package_of_the_function(
    edited, monkeypatch, package, is_frozen, calls
):
    """S29.4."""
    installed = Path("site-packages").absolute()
    for name in "tool", "library":
        (installed / name).mkdir(parents=True)
    (installed / "tool/tasks.py").write_text(
        f"from durable_queue import task\nfrom tests.script import world\nfrom {package}.helpers import build"
        + function("build()")
    )
    monkeypatch.syspath_prepend(installed)
    monkeypatch.setattr(sys, "frozen", is_frozen, raising=False)
    for number in 1, 2:
        (installed / package / "helpers.py").write_text(f"def build(): return {number}")
        last = edited("from tool.tasks import f")
        for name in [name for name in sys.modules if name.partition(".")[0] in ("tool", "library")]:
            del sys.modules[name]

    assert last.calls == calls


def test_a_frozen_program_takes_no_module_for_its_own_by_its_folder(edited, monkeypatch):
    """S29.4: the libraries lie in that folder too."""
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    source = "from helpers import build" + function("build()")

    assert [edited(source, helpers=one).calls for one in sides("def build(): return «1¦2»")] == [1, 0]
