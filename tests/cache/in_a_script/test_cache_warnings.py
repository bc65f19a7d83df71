"""What the cache cannot compare, it names. An ordinary script gets no warning."""

import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, TaskContext, task
from tests.helpers.platforms import needs_posix
from tests.processes.every_place.functions import as_coroutine
from tests.script.edited import function

pytestmark = pytest.mark.medium

LIBRARY = """
def of_library(**attributes):
    made = type("Thing", (), {"__module__": "library"})()
    vars(made).update(attributes)
    return made
"""
APPEND = "\ndef append(file):\n    with open(file, 'a') as opened:\n        return opened.write('x')\n"
HELPERS = "def build(): return 1"
CONFIG = "import configparser\nCONFIG = configparser.ConfigParser()\nCONFIG.read_string('[a]\\nb = 1')\n"

BLIND_SPOTS = {
    "data in C": ("HEADER = struct.Struct('<H')", "len(HEADER.pack(1))", "the contents of HEADER"),
    "model": (LIBRARY + "MODEL = of_library(trees=[[1]])", "bool(MODEL)", "the contents of MODEL"),
    "model in a dict": (LIBRARY + "ALL = {1: of_library(a=[[1]])}", "len(ALL)", "the contents of ALL"),
    "method of a model": (
        "import random\ndraw = random.Random(1).choice",
        "draw('a')",
        "the contents of draw",
    ),
    "model that a helper has loaded": (
        "H = None\ndef load():\n global H\n H = H or struct.Struct('<H')\nload()",
        "load()",
        "the contents of H",
    ),
    "model in a class": ("class C: H = struct.Struct('<H')", "C.H.size", "the contents of C.H"),
    "model with a path": (LIBRARY + "M = of_library(a={1: Path()})", "bool(M)", "the contents of M"),
    "lock at the fourth level": (
        LIBRARY + "M = of_library(a=of_library(a=of_library(a=of_library(a=threading.Lock()))))",
        "bool(M)",
        "the contents of M",
    ),
    "import in a function": (
        "def g():\n import helpers\n return helpers.build()",
        "g()",
        "an edit of helpers",
    ),
    "import of a name": (
        "def g():\n from helpers import build\n return build()",
        "g()",
        "an edit of helpers",
    ),
    "module as a value": ("import helpers", "getattr(helpers, 'build')()", "an edit of helpers"),
    "module in a list": ("import helpers\nSTEPS = [helpers]", "STEPS[0].build()", "an edit of helpers"),
    "constant": ("", "Path('prompt.txt').read_text()", "a string ('prompt.txt')"),
    "str global": ("PROMPT = 'prompt.txt'", "Path(PROMPT).read_text()", "a string (PROMPT)"),
    "folder in a constant": ("", "os.path.join('prompts', 'ask.txt')", "a string ('ask.txt')"),
    "two folders": ("", "Path('prompts') / 'de' / 'frage.txt'", "a string ('frage.txt')"),
    "folder and name in globals": (
        "FOLDER, NAME = Path('prompts'), 'ask.txt'",
        "FOLDER / NAME",
        "a string (NAME)",
    ),
    "joinpath": ("FOLDER = Path('prompts')", "FOLDER.joinpath('ask.txt')", "a string ('ask.txt')"),
    "string that is compared and opened": (
        "",
        "__name__ == 'prompt.txt' or Path('prompt.txt')",
        "a string ('prompt.txt')",
    ),
    "file that is found by its name": (
        "",
        "[open(n).close() for n in os.listdir() if n == 'prompt.txt']",
        "a string ('prompt.txt')",
    ),
    "settings for each thread": ("class S(threading.local): pass\nL = S()", "bool(L)", "the contents of L"),
    "model that has a local": (
        LIBRARY + "M = of_library(a=[[1]], b=threading.local())",
        "bool(M)",
        "the contents of M",
    ),
    "string beside a comparison": ("A = 1", "['prompt.txt', A == 1]", "a string ('prompt.txt')"),
    "namespace package": ("import spaced.text", "spaced.text.build()", "an edit of spaced.text"),
    "section without its parser": (CONFIG + "PART = CONFIG['a']", "PART['b']", "the contents of PART"),
}


@pytest.fixture
def files():
    """Some files for a script to name, and a module in a folder without ``__init__.py``."""
    for name in "prompt.txt", "prompts/ask.txt", "prompts/de/frage.txt", "out/ask.txt", "spaced/text.py":
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(HELPERS)
    yield
    for name in "spaced", "spaced.text":
        sys.modules.pop(name, None)


@pytest.mark.parametrize("case", BLIND_SPOTS)
def test_a_blind_spot_is_named_in_every_run_until_the_user_takes_over(edited, files, case):
    """S29.12: neither way of taking over repeats the call."""
    definitions, body, words = BLIND_SPOTS[case]
    options = ["cache=True", "cache=True", "cache=True, version=1", "cache='arguments'"]

    runs = [edited(definitions + function(f"bool({body})", options=one), helpers=HELPERS) for one in options]

    assert [one.calls for one in runs] == [1, 0, 0, 0]
    assert [[words in text and "'f'" in text for text in one.warnings] for one in runs] == [
        [True],
        [True],
        [],
        [],
    ]


def test_by_arguments_an_attribute_that_cannot_be_compared_is_still_named(edited):
    """Two instances would otherwise share their results in silence."""
    source = """
class Tool:
    def __init__(self):
        self.header, self.lock = struct.Struct("<H"), threading.Lock()
    @task(cache="arguments")
    def f(self) -> int:
        with self.lock:
            return len(self.header.pack(1))
"""
    [warning] = edited(source, "Tool().f.bind()").warnings

    assert "the contents of self.header," in warning


ORDINARY = {
    "logger": ("log = logging.getLogger('tool')", "log.debug('Done.')"),
    "adapter of a logger": ("log = logging.LoggerAdapter(logging.getLogger())", "log.debug('')"),
    "connection": ("import sqlite3\nDB = sqlite3.connect(':memory:')\nDB.close()", "bool(DB)"),
    "lock at the third level": (
        LIBRARY + "API = of_library(a=of_library(a=of_library(a=threading.Lock())))",
        "bool(API)",
    ),
    "one client for each thread": ("LOCAL = threading.local()", "hasattr(LOCAL, 'client')"),
    "name that is compared": ("", "Path(__file__).name == 'prompt.txt'"),
    "name on the left": ("A = Path()", "'prompt.txt' != A.name"),
    "names that are looked through": ("A = Path()", "A.name in ('prompt.txt', 'out/ask.txt')"),
    "end of a name": ("A = Path()", "A.name.endswith('prompt.txt')"),
    "global that is compared": ("A, SKIP = Path(), 'prompt.txt'", "A.name == SKIP"),
    "own client": (
        "class Api:\n def close(self): pass\nAPI = Api()\nAPI.h = struct.Struct('H')",
        "bool(API)",
    ),
    "descriptor": (
        "class C:\n a = type('Field', (), {'__module__': 'orm', '__get__': lambda *_: 1, 'x': {}})()",
        "C.a",
    ),
    "member that the code does not name": ("class C: a, H = 1, struct.Struct('H')", "C.a"),
    "environment": ("from os import environ", "environ.get('NOTHING')"),
    "jitter": ("from random import uniform", "uniform(1, 1)"),
    "sentinel": ("MISSING = object()", "MISSING is None"),
    "dataclass": (
        "@dataclasses.dataclass\nclass Row:\n a: list = dataclasses.field(default_factory=list)",
        "Row().a",
    ),
    "import of a library": ("def g():\n import json, attrs, durable_queue\n return 1", "g()"),
    "function of a module": ("import helpers", "helpers.build()"),
    "address": ("URL = 'https://example.com/a.txt'", "URL"),
    "own file": ("", "len(__file__)"),
    "file that is compared": ("PROMPT = Path('prompt.txt')", "[PROMPT.read_text(), 'prompt.txt']"),
    "new log": (APPEND, "append('calls.log')"),
    "log that is there": (APPEND + "LOG = 'prompt.txt'", "append(LOG)"),
    "folder": ("OUT = Path('.')", "[OUT.is_dir(), './']"),
    "file in a folder that is compared": ("A = Path('prompts')", "[(A / 'ask.txt').read_text(), 'out']"),
    "new log in a folder": (APPEND, "append(os.path.join('out', 'calls.log'))"),
    "log in a folder that is there": (APPEND, "append(os.path.join('out', 'ask.txt'))"),
    "file in a folder that the code does not name": ("", "'ask.txt'"),
    "module from a namespace package": ("from spaced import text", "text.build()"),
    "setting in a namespace package": ("import spaced.text\nspaced.text.SIZE = 1", "spaced.text.SIZE"),
    "module of a library": ("import os.path, xml.sax.saxutils", "xml.sax.saxutils.escape(os.path.sep)"),
    "ConfigParser": (CONFIG, "[CONFIG['a']['b'], CONFIG.getint('a', 'b')]"),
}


@pytest.mark.parametrize("case", ORDINARY)
def test_an_ordinary_script_writes_nothing(edited, files, case):
    definitions, body = ORDINARY[case]

    runs = [edited(definitions + function(body), helpers=HELPERS) for _ in range(2)]

    assert [one[1:] for one in runs] == [(1, [], []), (0, [], [])]


@pytest.mark.parametrize("names", ["'prompt.txt'", "'prompts' / 'ask.txt'"])
def test_a_file_beside_the_module_is_named_from_any_working_directory(edited, files, monkeypatch, names):
    monkeypatch.chdir("spaced")

    [warning] = edited(function(f"(Path(__file__).parent / {names}).read_text()")).warnings

    assert f"a string ({names.split()[-1]})" in warning


def test_a_package_with_an_init_file_is_compared_and_gets_no_warning(edited, files):
    """An ``__init__.py`` is the way out that the warning about a namespace package names."""
    Path("spaced/__init__.py").touch()

    assert edited("import spaced.text" + function("spaced.text.build()")).warnings == []


@needs_posix
@pytest.mark.parametrize(
    ("name", "content", "warnings"),
    [
        ("convert.sh", b"#!/bin/sh", 0),
        ("convert", b"\x7fELF\0", 0),
        ("shop.db", b"never opened, because that would release its locks", 0),
        ("prompt.txt", b"text", 1),
        ("prompt.txt", "text".encode("utf-16"), 1),
    ],
)
def test_an_executable_is_named_unless_it_is_a_script_or_binary(edited, name, content, warnings):
    Path(name).write_bytes(content)
    Path(name).chmod(0o777)

    assert [len(edited(function(f"'./{name}'")).warnings) for _ in range(2)] == [warnings] * 2


@pytest.mark.integration
@pytest.mark.parametrize(
    ("definitions", "warnings"),
    [
        ("import httpx\nX = httpx.Client()\nX.close()", 0),
        ("import pydantic\nclass X(pydantic.BaseModel): a: int = pydantic.Field(1, gt=0)", 0),
        ("import numpy\nX = numpy.polynomial.Polynomial([1])", 0),
        ("import pandas\nX = pandas.DataFrame({'a': ['a', None]})", 0),
        ("import jinja2\nX = jinja2.Template('a')", 1),
        ("from django.conf import LazySettings\nX = LazySettings()\nX.configure(BASE=Path())", 1),
    ],
)
def test_the_objects_of_real_libraries(edited, definitions, warnings):
    logged = edited(definitions + function("X is None")).warnings

    assert ["the contents of X" in text for text in logged] == [True] * warnings


def test_a_global_file_that_changes_during_the_call_is_named_also_at_a_hit(edited):
    """An editor may have saved the file, and no later edit is noticed."""
    source = APPEND + "PAGE = Path('page')"
    options = ["cache=True", "cache=True, version=1", "cache='arguments'"]

    runs = [edited(source + function("append(PAGE)", options=one)) for one in options]

    assert [one.calls for one in runs] == [1, 0, 0]
    words = "the file in PAGE changed during a call of 'f'"
    assert [[words in text for text in one.warnings] for one in runs] == [[True], [True], []]


def test_a_global_file_that_is_written_and_returned_gets_no_warning(edited):
    source = (
        APPEND + "PAGE = Path('page')" + function("append(PAGE) and PAGE").replace("-> object", "-> Path")
    )

    assert [edited(source)[1:] for _ in range(2)] == [(1, [], []), (0, [], [])]


def test_a_returned_file_that_does_not_exist_is_named_also_at_a_hit(edited):
    runs = [edited(function("Path('out')").replace("-> object", "-> Path")) for _ in range(2)]

    words = "'f' has returned the Path of a file that does not exist"
    assert [(one.calls, [words in text for text in one.warnings]) for one in runs] == [
        (1, [True]),
        (0, [True]),
    ]


ROWS = (
    APPEND
    + """
@task(cache=True)
def label(row: int, out: Path) -> Path:
    append(out)
    return out
@task(cache=True)
def check(out: Path) -> Path:
    return out
@task
def table(rows: list[int], name: str) -> list[Path]:
    return [check.bind(label.bind(row, Path(name.format(row))).output).output for row in rows]
"""
)


@pytest.mark.parametrize("runs", [[[0, 1, 2]], [[0], [0, 1]]], ids=["two calls", "a hit and a call"])
def test_a_returned_file_that_another_call_changes_is_named(edited, runs):
    for rows in runs:
        last = edited(ROWS, f"table.bind({rows}, 'out')")

    [warning] = last.warnings
    assert "a file that a call of 'label' has returned was then changed by another call of 'label'" in warning


def test_a_file_that_is_only_passed_on_gets_no_warning(edited):
    assert edited(ROWS, "table.bind([0, 1], 'out {}')").warnings == []


def test_a_plain_call_is_named_only_inside_an_uncached_task(edited):
    callers = "\n".join(
        f"@task(cache={cache})\ndef g{cache}() -> object: return [f(), f()]" for cache in (False, True)
    )
    source = function("1") + callers + "\nf()"

    [warning] = edited(source, "gFalse.bind()").warnings
    assert "'gFalse' calls the cached function f plainly" in warning
    assert edited(source, "gTrue.bind()").warnings == []


def test_a_function_that_is_registered_without_its_cache_is_no_plain_call(edited, caplog):
    f = as_coroutine(edited.load(function("1")).f)
    with BlockingQueue(MemoryQueueStorage()) as queue:
        queue.register(f, cache=False)
        assert queue.result(queue.enqueue(f.bind())) == 1

    assert caplog.text == ""


@pytest.mark.parametrize("is_coroutine", [False, True])
@pytest.mark.parametrize("is_read", [False, True])
def test_metadata_counts_only_if_the_function_itself_reads_it(caplog, is_read, is_coroutine):
    """A later queue repeats the warning for its hit."""

    @contextmanager
    def logging_tenant(context):
        assert context.metadata["tenant"]
        yield
        assert context.metadata["tenant"]

    def plain() -> str:
        return TaskContext.current().metadata["tenant"] if is_read else "a"

    async def coroutine() -> str:
        return plain()

    report, storage = task(coroutine if is_coroutine else plain, cache=True), MemoryQueueStorage()
    for tenant in "ab":
        with BlockingQueue(storage, tasks=[report], middleware=[logging_tenant] * 2) as queue:
            assert queue.result(queue.enqueue(report.bind(), metadata={"tenant": tenant})) == "a"

    assert caplog.text.count("reads the metadata of its task") == 2 * is_read
