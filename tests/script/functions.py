"""The task functions of the scripts in these tests."""

from pathlib import Path

from durable_queue import TaskContext, task
from tests.script import world


@task
def upper(word: str) -> str:
    world.enter(word)
    return word.upper()


@task
def each(words: list[str]) -> list[str]:
    world.enter("each")
    return [upper.bind(word).output for word in words]


@task
def join(words: list[str]) -> str:
    world.enter("join")
    return " ".join(words)


@task
def sentence(needed: list[str], optional: list[str]) -> str:
    world.enter("sentence")
    outputs = [upper.bind(word).output for word in needed]
    return join.bind(outputs + [upper.bind(word).output_or("?") for word in optional]).output


@task
def spawner(words: list[str]) -> str:
    world.enter("spawner")
    for word in words:
        TaskContext.current().spawn(upper.bind(word))
    return "spawned"


@task
def with_step(word: str) -> list[str]:
    context = TaskContext.current()
    context.call(context.step("first", lambda: world.enter("step")))
    world.enter(word)
    return [word]


@task(cache=True)
def size(file: Path) -> int:
    world.enter(file.name)
    return len(file.read_text())


@task
def sizes(folder: Path) -> list[int]:
    world.enter("sizes")
    return [size.bind(file).output for file in sorted(folder.iterdir())]


@task
def sizes_after_step(folder: Path) -> list[int]:
    context = TaskContext.current()
    context.call(context.step("first", lambda: world.enter("step")))
    return [size.bind(file).output for file in sorted(folder.iterdir())]


@task
def add(numbers: list[int]) -> int:
    world.enter("add")
    return sum(numbers)


@task
def total_size(folder: Path) -> int:
    return add.bind([size.bind(file).output for file in sorted(folder.iterdir())]).output


@task
def sizes_and_word(folder: Path) -> tuple[str, list[int]]:
    return upper.bind("word").output, sizes.bind(folder).output
