"""A result is stored only under the code and the settings that have computed it."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue import BlockingQueue, run_each
from tests.script import world
from tests.script.edited import function

pytestmark = pytest.mark.medium

# A program that stays alive

RATE = {"parameters": "amount: int"}
METHOD = """
class Shop:
    def __init__(self):
        self.rate = 1
    @task(cache={})
    def f(self, amount: int) -> int:
        world.enter("f")
        return amount * self.rate
shop = Shop()
f = shop.f
"""

CHANGES = {
    "RATE": ("RATE = 1" + function("amount * RATE", **RATE), "RATE = 2"),
    "ALL['rate']": ("ALL = {'rate': 1}" + function("amount * ALL['rate']", **RATE), "ALL['rate'] = 2"),
    "ALL": ("ALL = {'rate': [1]}" + function("amount * ALL.get('rate')[0]", **RATE), "ALL['rate'][0] = 2"),
    "helpers.RATE": ("import helpers" + function("amount * helpers.RATE", **RATE), "helpers.RATE = 2"),
    "Config.RATE": ("class Config: RATE = 1" + function("amount * Config.RATE", **RATE), "Config.RATE = 2"),
    "C": (
        "@dataclasses.dataclass\nclass Config: rate: int\nC = Config(1)\ndef rate(c): return c.rate"
        + function("amount * rate(C)", **RATE),
        "C.rate = 2",
    ),
    "N": (
        "import collections\nN = collections.namedtuple('N', 'rate')(1)"
        + function("amount * max(N)", **RATE),
        "N = N._replace(rate=2)",
    ),
    "P": (
        "class Plain: pass\nP = Plain()\nP.rate = 1\ndef rate(p):\n other = Plain()\n other.rate = p.rate\n"
        " return other.rate" + function("amount * rate(P)", **RATE),
        "P.rate = 2",
    ),
    "BODY": (
        "BODY = {'rate': 1, 'prompt': 'a' * 20_000}\ndef add(to): to.append(1)"
        + function("add([]) or amount * dict(**BODY)['rate']", **RATE),
        "BODY['rate'] = 2",
    ),
    "rate": (
        "rate = 1\nclass Other:\n def set(self): self.rate = 3" + function("Other and amount * rate", **RATE),
        "rate = 2",
    ),
    "LARGE": ("LARGE = [1] * 99_999" + function("amount * max(LARGE)", **RATE), "LARGE = [2] * 99_999"),
    "self.rate": (METHOD.format(True), "shop.rate = 2"),
}


def results(queue, f, *amounts):
    return [queue.result(queue.enqueue(f.bind(amount))) for amount in amounts]


def after_restart(edited, source, amount):
    f = edited.load(source, helpers="RATE = 1").f
    with BlockingQueue(edited.storage, tasks=[f]) as queue:
        return results(queue, f, amount)[0]


@pytest.mark.parametrize(
    ("name", "case"), [*CHANGES.items(), ("self.rate", (METHOD.format("'arguments'"), "shop.rate = 2"))]
)
def test_a_setting_that_changes_gives_new_results_and_poisons_no_entry(edited, caplog, name, case):
    """S29.18."""
    source, change = case
    script = edited.load(source, helpers="RATE = 1")
    with BlockingQueue(edited.storage, tasks=[script.f]) as queue:
        assert results(queue, script.f, 10) == [10]
        exec(change, vars(script))
        with caplog.at_level("INFO", "durable_queue"):
            assert results(queue, script.f, 10, 30, 30) == [20, 60, 60]

    assert len(world.taken()) == 3
    assert f"f runs again, because {name} " in caplog.text
    assert after_restart(edited, source, 30) == 30


def test_a_variable_of_the_environment_that_is_set_later_is_noticed(edited, monkeypatch):
    """S29.18."""
    monkeypatch.delenv("RATE", raising=False)
    f = edited.load(function("amount * int(os.getenv('RATE', 1))", **RATE)).f
    with BlockingQueue(edited.storage, tasks=[f]) as queue:
        results(queue, f, 10)
        monkeypatch.setenv("RATE", "2")

        assert results(queue, f, 10) == [20]


def test_a_setting_that_is_changed_back_gets_its_results_back(edited):
    """S29.8, S29.18."""
    script, found = edited.load(CHANGES["RATE"][0]), []
    with BlockingQueue(edited.storage, tasks=[script.f]) as queue:
        for script.RATE in 1, 2, 1:
            found += results(queue, script.f, 10)

    assert (found, len(world.taken())) == ([10, 20, 10], 2)


def test_a_setting_that_changes_between_the_rows_of_run_each_is_noticed(edited):
    """S29.18: the rows beyond the first thousand are looked up after the change."""
    script = edited.load(CHANGES["RATE"][0])
    calls = [script.f.bind(1)] * 3000
    assert set(run_each(calls, edited.storage)) == {1}

    for result in run_each(calls, edited.storage):  # noqa: B007 - the last one is wanted
        script.RATE = 2

    assert result == 2


@pytest.mark.parametrize("name", ["RATE", "BODY"])
def test_a_setting_that_changes_during_a_call_poisons_no_entry(edited, name):
    """S29.18."""
    source, change = CHANGES[name]
    script = edited.load(source)
    with BlockingQueue(edited.storage, tasks=[script.f]) as queue:
        results(queue, script.f, 1)
        world.hooks["f"] = lambda: exec(change, vars(script))
        assert results(queue, script.f, 10) == [20]
    world.hooks.clear()

    assert after_restart(edited, source, 10) == 10


OWN_STATE = {
    "memo": "MEMO = {}\ndef g(n):\n if n not in MEMO: MEMO[n] = n\n return MEMO[n]",
    "setdefault": "MEMO = {}\ndef g(n): return MEMO.setdefault(n, n)",
    "seen": "SEEN = set()\ndef g(n):\n SEEN.add(n)\n return n if n in SEEN else 0",
    "lazy model": "M = None\ndef g(n):\n global M\n M = M or [1]\n return n",
    "counter in a dict": "USE = {'n': 0}\ndef g(n):\n USE['n'] += 1\n return n if USE['n'] else 0",
    "list in a dict": "USE = {'n': []}\ndef g(n):\n USE['n'].append(n)\n return USE['n'][-1]",
    "slice": "LAST = []\ndef g(n):\n LAST[:] = [n]\n return LAST[0]",
    "closure": "def make():\n c = 0\n def g(n):\n  nonlocal c\n  c = c + 1\n  return n\n return g\ng = make()",
    "object": (
        "@dataclasses.dataclass\nclass Use:\n n: int\n def add(self): self.n += 1\nUSE = Use(0)\n"
        "def g(n):\n USE.add()\n return n if USE.n else 0"
    ),
    "cached_property": (
        "@dataclasses.dataclass\nclass C:\n @functools.cached_property\n def one(self): return 1\nc = C()\n"
        "def g(n): return n * c.one"
    ),
    "counter as an argument": "USE = {'n': 0}\ndef add(use): use['n'] += 1\n"
    "def g(n):\n add(USE)\n return n if USE['n'] else 0",
    "later change": "LAST = [0]\ndef g(n):\n if n == 2: LAST[0] = n\n return n + 0 * LAST[0]",
    "later attribute": "class C:\n n = 0\n def add(self, n):\n  if n == 2: self.n += 1\n  return n\nc = C()\nc.n = 0\n"
    "def g(n): return c.add(n)",
    "later change of an argument": "USE = {'n': 0}\ndef add(use): use['n'] += 1\n"
    "def g(n):\n if n == 2: add(USE)\n return n",
    "later change of a keyword": "USE = {'n': 0}\ndef add(n, use): use['n'] += n\n"
    "def g(n):\n if n == 2: add(n, use=USE)\n return n",
    "later change of an alias": "USE = {'n': 0}\ndef g(n):\n use = USE\n if n == 2: use['n'] += 1\n return n",
    "change by a library": "import heapq\nHEAP = []\ndef g(n): return heapq.heappush(HEAP, n) or n",
    "not a number": "NAN = float('nan')\ndef g(n): return n if NAN else 0",
}


@pytest.mark.parametrize("case", OWN_STATE)
def test_what_the_function_or_a_helper_changes_is_no_setting(edited, caplog, case):
    """S29.18."""
    f = edited.load(OWN_STATE[case] + function("g(amount)", **RATE)).f
    with BlockingQueue(edited.storage, tasks=[f]) as queue:
        assert results(queue, f, 1, 2, 1, 2) == [1, 2, 1, 2]

    assert (len(world.taken()), caplog.text) == (2, "")


def test_what_another_task_changes_is_noticed(edited, caplog):
    """S29.18."""
    source = "DONE = {}\n@task\ndef note(n: int) -> None: DONE[n] = True" + function(
        "amount + len(DONE)", **RATE
    )
    script = edited.load(source)
    with BlockingQueue(edited.storage, tasks=script) as queue:
        found = [results(queue, one, 1)[0] for one in (script.f, script.note, script.f, script.f)]

    assert (found, len(world.taken()), caplog.text) == ([1, None, 2, 2], 2, "")


def test_by_arguments_a_result_of_a_changed_setting_is_kept_from_the_other_option(edited, caplog):
    """S29.18."""
    source = CHANGES["RATE"][0]
    script = edited.load(source.replace("cache=True", "cache='arguments'"))
    with BlockingQueue(edited.storage, tasks=[script.f]) as queue:
        results(queue, script.f, 10)
        script.RATE = 2
        assert results(queue, script.f, 30, 30) == [60, 60]

    assert (len(world.taken()), caplog.text) == (2, "")
    assert after_restart(edited, source, 30) == 30


# Other processes

POOL = """
import logging, sys
from pathlib import Path
from durable_queue import run, task

log = logging.getLogger("tool")
SCALE, MODEL = 1, None

def model():
    global MODEL
    MODEL = MODEL or [1]
    return MODEL

@task(cache=True, run_in="process")
def first() -> int:
    return model()[0]

@task(cache=True, run_in="process")
def scaled(number: int) -> int:
    print("called")
    log.debug("called in %s", __file__)
    return number * SCALE * model()[0]

if __name__ == "__main__":
    {main}
    print(run(scaled.bind(first.bind().output), "tool.db", max_concurrent_tasks=1))
"""


def start(source):
    Path("tool.py").write_text(source)
    done = subprocess.run([sys.executable, "./tool.py"], capture_output=True, text=True, check=True)
    return done.stdout.split(), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("main", "name", "right"),
    [
        ("SCALE = 10", "SCALE", "10"),
        (
            "Path(__file__).write_text(Path(__file__).read_text().replace('number ' + '*', '7 * number *'))",
            "its code",
            "1",
        ),
    ],
    ids=["main block", "edit"],
)
def test_a_pool_process_that_differs_stores_nothing(main, name, right):
    """S29.17."""
    source = POOL.format(main=main)
    _, said = start(source)

    assert f"a process that runs 'scaled' differs from the main process in {name}," in said
    assert start(source.replace(', run_in="process"', "")) == (["called", right], "")


@pytest.mark.slow
def test_by_arguments_the_result_of_such_a_process_is_kept_from_the_other_option():
    """S29.17."""
    source = POOL.format(main="SCALE = 10")
    by_arguments = source.replace("cache=True", "cache='arguments'")

    assert [start(by_arguments) for _ in range(2)] == [(["called", "1"], ""), (["1"], "")]
    assert start(source.replace(', run_in="process"', ""))[0] == ["called", "10"]


@pytest.mark.slow
def test_a_pool_process_whose_earlier_call_has_loaded_a_model_does_not_differ():
    """S29.17."""
    source = POOL.format(main="")

    assert [start(source) for _ in range(2)] == [(["called", "1"], ""), (["1"], "")]


COMPILED = """
from durable_queue import task

@task(cache=True)
def price() -> int:
    print("called")
    return 1

class Shop:
    def __init__(self, rate):
        self.rate = rate

    @task(cache="arguments")
    def price(self) -> int:
        print("called")
        return self.rate

def helper():
    return 3
"""

USES_COMPILED = """
from durable_queue import run, task
import work

@task(cache=True, version=1)
def with_helper() -> int:
    return work.helper()

for call in work.price.bind(), work.Shop(1).price.bind(), work.Shop(2).price.bind(), with_helper.bind():
    print(run(call, "tool.db"), run(call, "tool.db"))
"""


@pytest.mark.integration
@pytest.mark.skipif(not shutil.which("gcc"), reason="needs a C compiler")
@pytest.mark.long
def test_a_function_that_nuitka_has_compiled_is_cached_only_by_its_arguments():
    """S29.16."""
    Path("source").mkdir()
    Path("source/work.py").write_text(COMPILED)
    build = [sys.executable, "-m", "nuitka", "--mode=module", "--lto=no", "--quiet", "source/work.py"]
    subprocess.run(build, check=True, env=os.environ | {"CFLAGS": "-O0"})

    printed, said = start(USES_COMPILED)

    assert " ".join(printed) == "called called 1 1 called 1 1 called 2 2 3 3"
    assert said.count("the calls of 'price' are not cached, because it is compiled") == 2
    with pytest.raises(subprocess.CalledProcessError) as refused:
        start(USES_COMPILED.replace(", version=1", "").replace("work.helper()", "work.helper() + 1"))
    assert "cannot compare the contents of work.helper" in refused.value.stderr
