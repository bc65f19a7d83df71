"""A tree three levels deep, with a join, a shared child, a tolerated failure and a spawned task.

The functions are plain, so that they run anywhere. Each writes its name to the file `calls`.
"""

from pathlib import Path

from durable_queue import TaskContext, task

RESULT = {"left": [["a leaf", "the default"], "a shared leaf"], "right": ["a shared leaf"]}

STORED_BY = {
    "root": (),
    "join": ("root",),
    "left": ("root",),
    "right": ("root",),
    "twig": ("left",),
    "shared leaf": ("left", "right"),
    "leaf": ("twig",),
    "broken": ("twig",),
    "spawned": ("right",),
}
"""For each task by name, the tasks whose return stores it."""


def note(calls: str, name: str) -> None:
    with Path(calls).open("a") as file:
        file.write(f"{name}\n")


@task
def root(calls: str, name: str):
    note(calls, name)
    return join.bind(
        calls, "join", {side: branch.bind(calls, side).output for side in ("left", "right")}
    ).output


@task
def join(calls: str, name: str, sides: dict[str, list]):
    note(calls, name)
    return sides


@task
def branch(calls: str, name: str):
    note(calls, name)
    shared = leaf.bind(calls, "shared leaf").options(key="shared").output
    if name == "left":
        return [twig.bind(calls, "twig").output, shared]
    TaskContext.current().spawn(leaf.bind(calls, "spawned"))
    return [shared]


@task
def twig(calls: str, name: str):
    note(calls, name)
    return [leaf.bind(calls, "leaf").output, leaf.bind(calls, "broken").output_or("the default")]


@task(retries=0)
def leaf(calls: str, name: str) -> str:
    note(calls, name)
    if name == "broken":
        raise ValueError("told to fail")
    return f"a {name}"


FUNCTIONS = ("root", "join", "branch", "twig", "leaf")
