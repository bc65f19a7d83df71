"""The budget of the guide "Resume a script": it is checked outside the task function, so it is no part of its code."""

import pytest

from tests.script import world

SCRIPT = """
import sys
from durable_queue import plan, run_each

BUDGET = {budget}

@task(cache=True)
def translate(line: str) -> str:
    world.enter(line)
    return line.upper()

def main(lines):
    calls = [translate.bind(line) for line in lines]
    if (new := plan(calls, "lines.db")["translate"].to_run) > BUDGET:
        sys.exit(f"{{new}} calls are over the budget")
    return "".join(run_each(calls, "lines.db"))
"""


def test_raising_the_budget_pays_only_for_the_new_rows(edited):
    """S30.24, S30.31."""
    assert (edited.load(SCRIPT.format(budget=2)).main("ab"), world.taken()) == ("AB", ["a", "b"])

    with pytest.raises(SystemExit, match="3 calls are over the budget"):
        edited.load(SCRIPT.format(budget=2)).main("abcde")
    assert world.taken() == []

    assert (edited.load(SCRIPT.format(budget=3)).main("abcde"), world.taken()) == ("ABCDE", ["c", "d", "e"])
