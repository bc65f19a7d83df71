"""Scripts that are edited between two runs, in ways that a cache could overlook."""

import sys
from pathlib import Path
from types import ModuleType

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, TaskContext, run, task
from tests.script import world

pytestmark = pytest.mark.medium

PRELUDE = """\
from dataclasses import dataclass
from pathlib import Path
from durable_queue import task
from tests.script import world
"""


@pytest.fixture
def script(monkeypatch):
    """Return a function that loads a source, runs one of its calls, and says whether `f` was called for that."""
    storage = MemoryQueueStorage()

    def run_script(source, call="f.bind()"):
        module = ModuleType("script")
        monkeypatch.setitem(sys.modules, "script", module)
        exec(PRELUDE + source, vars(module))
        result = run(eval(call, vars(module)), storage)
        return result, "called" if "f" in world.taken() else "hit"

    return run_script


def test_a_file_that_a_global_names_is_watched_unless_the_call_writes_it(script):
    """S29.5: a folder and a log do not keep the function from being cached."""
    source = """
TEMPLATE, LOG, HERE = Path("template"), Path("log"), Path()
def template():
    return TEMPLATE.read_text() if TEMPLATE.exists() else "none"
@task(cache=True)
def f() -> str:
    world.enter("f")
    with (HERE / LOG).open("a") as log:
        log.write("called")
    return template()
"""
    assert script(source) == ("none", "called")
    for text in ("hello", "goodbye"):
        Path("template").write_text(text)
        assert script(source) == (text, "called")
        Path("log").unlink()
        assert script(source) == (text, "hit")


READERS = {
    "attribute of a function": ("def helper(): pass\nhelper.page = Path('template')", "helper.page"),
    "method with dispatch": (
        """
from functools import singledispatchmethod
class Files:
    _page = Path('template')
    @singledispatchmethod
    def page(self, value): pass
    @page.register
    def _(self, value: int): return self._page
FILES = Files()""",
        "FILES.page(1)",
    ),
    "one key": ("FILES = {'page': Path('template'), 'report': Path('report')}", "FILES['page']"),
    "either key": ("FILES = {'a': Path('none'), 'b': Path('template')}", "FILES['b' if world else 'a']"),
    "file in a folder": ("HERE = Path()", "(HERE / '.' / 'template')"),
    "named tuple": (
        "from collections import namedtuple\nF = namedtuple('F', 'page report')(Path('template'), Path('report'))",
        "F.page",
    ),
    "default of a named tuple": (
        "from typing import NamedTuple\nclass Files(NamedTuple):\n  page: Path = Path('template')",
        "Files().page",
    ),
    "default of a model": (
        "from pydantic import BaseModel\nclass Files(BaseModel):\n  page: Path = Path('template')",
        "Files().page",
    ),
    "computed attribute": (
        "class Files:\n  en_page = Path('template')",
        "getattr(Files, 'en'.lower() + '_page')",
    ),
    "class of another module": (
        "class Files:\n  __module__, page = 'settings', Path('template')",
        "Files.page",
    ),
    "method that a library calls": (
        "PAGE = Path('template')\nclass Files(dict):\n  def __missing__(self, key): return PAGE",
        "Files()[0]",
    ),
    "list": ("FILES = [Path('template')]", "FILES[0]"),
    "dict": ("FILES = {'page': (1, Path('template'))}", "FILES['page'][1]"),
    "class attribute": ("class Files:\n  page, report = Path('template'), Path('report')", "Files.page"),
    "inherited attribute": (
        "class Base:\n  page = Path('template')\nclass Files(Base): pass",
        "Files().page",
    ),
    "enum": ("from enum import Enum\nclass Files(Enum):\n  PAGE = Path('template')", "Files.PAGE.value"),
    "default of a helper": ("def page(path=Path('template')): return path", "page()"),
    "default of a field": ("@dataclass\nclass Files:\n  page: Path = Path('template')", "Files().page"),
    "object that is passed on": (
        (
            "@dataclass\nclass Files:\n  page: Path = Path('template')\n  report: Path = Path('report')\n"
            "FILES = Files()\ndef page_of(files): return files.page"
        ),
        "page_of(FILES)",
    ),
    "property": (
        (
            "class Files:\n  def __init__(self): self._page = Path('template')\n"
            "  @property\n  def page(self): return self._page\nFILES = Files()"
        ),
        "FILES.page",
    ),
}


def check_that_only_the_template_is_watched(script, source, call="f.bind()"):
    for text in ("hello", "goodbye"):
        Path("template").write_text(text)
        assert script(source, call) == (text, "called")
        Path("report").write_text(text)
        assert script(source, call) == (text, "hit")


@pytest.mark.parametrize("reader", READERS)
def test_a_file_is_watched_at_any_depth_of_a_global(script, reader):
    """S29.5: a file in an attribute that the code does not name is not."""
    definitions, path = READERS[reader]
    if "pydantic" in definitions:
        pytest.importorskip("pydantic")
    source = f"""
{definitions}
@task(cache=True)
def f() -> str:
    world.enter("f")
    return {path}.read_text()
"""
    check_that_only_the_template_is_watched(script, source)


def test_a_file_is_watched_in_the_instance_of_a_method(script):
    """S29.5."""
    source = """
class Tool:
    def __init__(self):
        self.template, self.report = Path("template"), Path("report")
    def read(self):
        return self.template.read_text()
    def write(self, text):
        self.report.write_text(text)
    @task(cache=True)
    def f(self) -> str:
        world.enter("f")
        return self.read()
"""
    check_that_only_the_template_is_watched(script, source, "Tool().f.bind()")


def test_a_file_is_watched_in_the_class_of_an_argument(script):
    """S29.4, S29.5."""
    source = """
@dataclass
class Page:
    title: str
    TEMPLATE = Path("template")
@task(cache=True)
def f(page: Page) -> str:
    world.enter("f")
    return page.TEMPLATE.read_text()
"""
    check_that_only_the_template_is_watched(script, source, "f.bind(Page('a'))")


def test_of_very_many_global_paths_only_those_count_that_the_call_reads(script):
    """S29.5."""
    source = """
FILES = [Path(str(number)) for number in range(101)]
@task(cache=True)
def f() -> str:
    world.enter("f")
    return FILES[0].read_text()
"""
    for text in ("old", "new"):
        Path("0").write_text(text)
        assert script(source) == (text, "called")
        Path("1").write_text(text)
        assert script(source) == (text, "hit")


def test_a_global_that_the_parent_sets_is_compared(script):
    """S29.5."""
    source = """
SETTINGS = {}
@task(cache=True)
def f() -> int:
    world.enter("f")
    return SETTINGS["size"]
@task
def root(size: int) -> int:
    SETTINGS["size"] = size
    return f.bind().output
"""
    answers = [script(source, f"root.bind({size})") for size in (64, 64, 256)]
    assert answers == [(64, "called"), (64, "hit"), (256, "called")]


def test_a_global_that_an_earlier_sibling_sets_is_compared(script):
    """S29.5: the entries of all three tasks could be read at once."""
    source = """
SETTINGS = {}
@task(cache=True)
def first() -> int:
    return 0
@task
def configure(size: int) -> int:
    SETTINGS["size"] = size
    return 0
@task(cache=True)
def f() -> int:
    return SETTINGS["size"]
@task
def root(size: int) -> list[int]:
    return [first.bind().output, configure.bind(size).output, f.bind().output]
"""
    assert [script(source, f"root.bind({size})")[0][-1] for size in (64, 256)] == [64, 256]


def test_the_code_of_a_subclass_among_the_arguments_is_compared(script):
    """S29.4."""
    source = """
@dataclass
class Model:
    size: int
@dataclass
class Linear(Model):
    def predict(self):
        return self.size * %d
@task
def train() -> Linear:
    return Linear(10)
@task(cache=True)
def f(model: Model) -> int:
    world.enter("f")
    return model.predict()
"""
    answers = [script(source % factor, "f.bind(train.bind().output)") for factor in (1, 1, 3)]
    assert answers == [(10, "called"), (10, "hit"), (30, "called")]


def test_a_path_that_begins_with_a_tilde_is_watched_where_it_leads(script, monkeypatch, tmp_path):
    """S29.3."""
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path))
    source = """
@task(cache=True)
def f(file: Path) -> str:
    return file.expanduser().read_text()
"""
    for text in ("old", "newer"):
        Path("in").write_text(text)
        assert script(source, "f.bind(Path('~/in'))")[0] == text


def test_a_call_that_reads_its_dependencies_is_not_cached(caplog):
    """S29.7."""

    @task
    def give(number: int) -> int:
        return number

    @task(cache=True)
    async def total() -> int:
        return sum((await TaskContext.current().dependency_results()).values())

    with BlockingQueue(MemoryQueueStorage(), tasks=[give, total]) as queue:
        for number in (1, 2):
            given = queue.enqueue(give.bind(number))
            assert queue.result(queue.enqueue(total.bind(), depends_on=[given])) == number
    assert "pass their outputs as arguments" in caplog.text


def test_a_value_and_an_output_that_gives_it_are_the_same_argument(script):
    """S29.2."""
    source = """
@task
def give() -> dict[str, float]:
    return {"é": 1.5, "a": 2.0}
@task(cache=True)
def f(first: int, values: dict[str, float]) -> str:
    world.enter("f")
    return "".join(values)
"""
    assert script(source, "f.bind(1, give())") == ("éa", "called")
    assert script(source, "f.bind(1, give.bind().output)") == ("éa", "hit")
