"""What a start must still know of a run that was killed."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.quiet import python_path
from tests.helpers.platforms import not_on_windows
from tests.helpers.waiting import until

pytestmark = pytest.mark.slow

PAYMENTS = """
import os, sys
from pathlib import Path
from durable_queue import run, task

@task(cache_by=lambda name: name, rerun_interrupted=False)
def pay(name: str) -> str:
    print(name, flush=True)
    if name == "b" and not Path("killed").exists():
        Path("killed").touch()
        os._exit(9)
    return name

@task
def each(names: list[str]) -> list[str | None]:
    return [pay.bind(name).output_or(None) for name in names]

calls = each.bind(list("abc")) if "root" in sys.argv else [pay.bind(name).output_or(None) for name in "abc"]
print("returned", run(calls, "state.db", fresh="fresh" in sys.argv))
"""

FILMS = """
import sys
from durable_queue import TaskContext, plan, run, run_each, task

PROGRAM = '''
if [ -e log ]; then echo second >> log; exit; fi
trap 'while [ ! -e "may end" ]; do sleep 0.02; done; echo end >> log; exit' TERM
sleep 60 & echo first >> log; wait
'''

@task(cache=True)
def convert(film: str) -> str:
    with TaskContext.current().popen(["sh", "-c", PROGRAM], grace=60):
        return film

if "each" in sys.argv:
    list(run_each([convert.bind("film")], "state.db"))
else:
    (plan if "plan" in sys.argv else run)([convert.bind("film")], "state.db", fresh="fresh" in sys.argv)
"""


@pytest.fixture(autouse=True)
def _with_the_package(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", python_path())


def python(*arguments):
    return subprocess.run(
        [sys.executable, *arguments], capture_output=True, text=True, check=False, timeout=60
    )


@pytest.mark.parametrize("form", ["list", "root"])
@pytest.mark.parametrize("way_out", ["retry", "fresh"])
def test_output_or_does_not_let_a_later_run_repeat_an_interrupted_payment(form, way_out):
    """S30.14: the other rows are done, and only the user can have the payment repeated."""
    Path("pay.py").write_text(PAYMENTS)
    runs = [python("pay.py", form) for _ in range(4)]

    assert [(one.returncode, one.stdout.split()) for one in runs] == [
        (9, ["a", "b"]),
        (1, ["c"]),
        (1, []),
        (1, []),
    ]
    assert "has gone on without" not in runs[-1].stderr
    command = runs[-1].stderr.partition("until you say so: durable-queue ")[2].splitlines()[0]
    if way_out == "retry":
        assert python("-m", "durable_queue", *command.split()).returncode == 0
    assert python("pay.py", form, way_out).stdout == "b\nreturned ['a', 'b', 'c']\n"
    assert python("pay.py", form).stdout == "returned ['a', 'b', 'c']\n"


@not_on_windows("the test needs a shell, and the locks of programs")
@pytest.mark.parametrize(
    ("before", "arguments"), [([], []), ([], ["fresh"]), (["each"], ["each"]), (["each"], [])]
)
def test_a_start_waits_for_the_programs_of_the_last_run(before, arguments):
    """S34.3: a plan starts no program, so it does not wait."""
    Path("films.py").write_text(FILMS)
    log = Path("log")
    try:
        with subprocess.Popen([sys.executable, "films.py", *before]) as first:
            until(log.exists)
            first.kill()
        assert python("films.py", "plan").returncode == 0
        with subprocess.Popen(
            [sys.executable, "films.py", *arguments], stderr=subprocess.PIPE, text=True
        ) as second:
            said = second.stderr.readline()
            Path("may end").touch()
    finally:
        Path("may end").touch()

    assert said == "Waiting for the programs that 1 task of the last run left running.\n"
    assert (second.returncode, log.read_text().split()) == (0, ["first", "end", "second"])
