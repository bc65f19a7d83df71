"""What the cache cannot compare, it refuses or names. An ordinary script gets no word."""

import sys
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import ModuleType

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, TaskContext, TaskFailedError, plan, task
from tests.processes.every_place.functions import as_coroutine
from tests.script import world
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

UNCOMPARED = {
    "data in C": ("import hashlib\nSEED = hashlib.md5(b'a')", "SEED.hexdigest()", "SEED"),
    "dialect": ("import csv\nEXCEL = csv.get_dialect('excel')", "EXCEL", "EXCEL"),
    "model": (LIBRARY + "MODEL = of_library(trees=[[1]])", "MODEL", "MODEL"),
    "model in a dict": (LIBRARY + "ALL = {1: of_library(a=[[1]])}", "len(ALL)", "ALL"),
    "method of a model": ("import hashlib\nshow = hashlib.md5(b'a').hexdigest", "show()", "show"),
    "model in a class": (LIBRARY + "class C: M = of_library(a=[[1]])", "C.M", "C.M"),
    "model with a path": (LIBRARY + "M = of_library(a={1: Path()})", "M", "M"),
    "model whose file is gone": (LIBRARY + "M = of_library(a=[[1]], filename='gone.bin')", "M", "M"),
    "lock at the fourth level": (
        LIBRARY + "M = of_library(a=of_library(a=of_library(a=of_library(a=threading.Lock()))))",
        "M",
        "M",
    ),
    "settings for each thread": ("class S(threading.local): pass\nL = S()", "L", "L"),
    "model that has a local": (LIBRARY + "M = of_library(a=[[1]], b=threading.local())", "M", "M"),
    "section without its parser": (CONFIG + "PART = CONFIG['a']", "PART['b']", "PART"),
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


@pytest.mark.parametrize("case", UNCOMPARED)
def test_an_object_that_cannot_be_compared_is_refused_until_the_user_takes_over(edited, case):
    """S29.5: no retry could help, and the function is not called."""
    definitions, body, name = UNCOMPARED[case]

    with pytest.raises(TaskFailedError, match=f"the contents of {name},.* version=1"):
        edited(definitions + function(f"bool({body})", options="cache=True, retries=1000"))

    assert world.taken() == []
    options = ["cache=True, version=1", "cache=True, version=1", "cache='arguments'"]
    runs = [edited(definitions + function(f"bool({body})", options=one)) for one in options]
    assert [(one.calls, one.warnings) for one in runs] == [(1, []), (0, []), (0, [])]
    with pytest.raises(TaskFailedError, match=f"the contents of {name},"):
        edited(definitions + function(f"bool({body})"))


def test_an_object_around_a_network_of_torch_is_no_client(edited, monkeypatch):
    """S29.5: a pipeline of transformers holds a `torch.device`, which can be used in a `with`."""
    torch = ModuleType("torch.nn.modules.module")
    torch.Module = type("Module", (), {"__module__": torch.__name__})
    monkeypatch.setitem(sys.modules, torch.__name__, torch)
    pipeline = (
        f"import sys\nP = of_library(device=threading.Lock(), model=sys.modules[{torch.__name__!r}].Module())"
    )

    with pytest.raises(TaskFailedError, match="the contents of P,"):
        edited(LIBRARY + pipeline + function("bool(P)"))


def test_a_plan_tells_of_the_refusal(edited):
    """S29.5."""
    definitions, body, _ = UNCOMPARED["model"]
    script = edited.load(definitions + function(f"bool({body})"))

    assert "cannot compare the contents of MODEL" in str(plan(script.f.bind(), edited.storage))


def test_by_arguments_an_attribute_that_cannot_be_compared_is_still_refused(edited):
    """S29.5: two instances would otherwise share their results in silence."""
    source = """
import hashlib
class Tool:
    def __init__(self):
        self.seed, self.lock = hashlib.md5(b"a"), threading.Lock()
    @task(cache="arguments")
    def f(self) -> str:
        with self.lock:
            return self.seed.hexdigest()
"""
    with pytest.raises(TaskFailedError, match=r"the contents of self\.seed,"):
        edited(source, "Tool().f.bind()")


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
    "random generator": ("import random\nCHANCE = random.Random(1)", "CHANCE.random() < 2"),
    "method of a random generator": ("import random\ndraw = random.Random(1).choice", "draw('a')"),
    "writer of rows": ("import csv, io\nOUT = csv.writer(io.StringIO())", "OUT.writerow([1])"),
    "event": ("import asyncio\nDONE = asyncio.Event()", "DONE.is_set()"),
    "mock": ("from unittest.mock import Mock\nAPI = Mock()", "bool(API.ask())"),
    "fake clock": (
        "from durable_queue.testing import FakeQueueClock\nCLOCK = FakeQueueClock()",
        "bool(CLOCK)",
    ),
    "parser of options": ("import argparse\nPARSER = argparse.ArgumentParser()", "bool(PARSER)"),
    "model that the code loads": (
        "import hashlib\nH = None\ndef load():\n global H\n H = H or hashlib.md5()\nload()",
        "load()",
    ),
    "model in a cached helper": (
        "import hashlib\n@functools.cache\ndef load(): return hashlib.md5()\nload()",
        "bool(load())",
    ),
    "sentinel": ("MISSING = sentinel('MISSING')", "MISSING is None"),
    "plain object": ("MISSING = object()", "MISSING is None"),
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


@pytest.mark.integration
@pytest.mark.parametrize(
    ("definitions", "is_refused"),
    [
        ("import httpx\nX = httpx.Client()\nX.close()", False),
        ("import pydantic\nclass X(pydantic.BaseModel): a: int = pydantic.Field(1, gt=0)", False),
        ("import numpy\nX = numpy.polynomial.Polynomial([1])", False),
        ("import numpy\nX = numpy.random.default_rng(1)", False),
        ("import pandas\nX = pandas.DataFrame({'a': ['a', None]})", False),
        ("from django.conf import LazySettings\nX = LazySettings()\nX.configure(BASE=Path())", True),
    ],
)
def test_the_objects_of_real_libraries(edited, definitions, is_refused):
    """S29.5."""
    with pytest.raises(TaskFailedError, match="the contents of X") if is_refused else nullcontext():
        assert [edited(definitions + function("X is None"))[1:] for _ in "12"] == [(1, [], []), (0, [], [])]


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
