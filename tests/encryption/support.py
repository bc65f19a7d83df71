"""Keys, a marked secret, and tasks that put it everywhere."""

import base64
import sqlite3
from contextlib import closing
from pathlib import Path

import attrs

from durable_queue import TaskContext, task
from durable_queue.encryption import Keys
from durable_queue_sqlite import SqliteEffects

OLD, NEW, OTHER = (base64.urlsafe_b64encode(bytes([number]) * 32).decode() for number in range(3))
old, new, both, other = Keys([OLD]), Keys([NEW]), Keys([NEW, OLD]), Keys([OTHER])

SECRET = "hunter2hunter2"


@task
def echo(text: str) -> str:
    return text


@task
def throw(text: str) -> str:
    raise ValueError(text)


@task
def join(texts: list[str | None]) -> str:
    return "".join(filter(None, texts))


@task
def fan_out(text: str) -> list[str]:
    return [text, join.bind([text, echo.bind(text).output, throw.bind(text).output_or(text)]).output]


@task
def tolerant(text: str) -> list[str]:
    """Waits for a child that stays pending."""
    return [text, echo.bind(text).options(delay=3600, name="late").output_or("none")]


@task
async def stepwise(text: str, fails: bool) -> str:
    found = await TaskContext.current().step("one", str.upper, text)
    if fails and not TaskContext.current()._backend.task.attempts_reset:
        raise ConnectionError
    return found


@task
def hand_off(text: str) -> None:
    context = TaskContext.current()
    context.hand_off("reference")


@task
def mark(path: str, text: str) -> str:
    with closing(sqlite3.connect(path, timeout=60)) as database, database:
        return SqliteEffects(database).done(TaskContext.current(), text)


TASKS = [echo, throw, join, fan_out, tolerant, stepwise, hand_off, mark]


def files_with_secret(folder):
    """Return the names of the files that have the secret in any case, or in base64."""
    secret = SECRET.encode()
    forms = [secret, secret.upper(), *(base64.b64encode(b"x" * pad + secret)[4:-4] for pad in range(3))]
    return [file.name for file in Path(folder).rglob("*") if file.is_file() and _has_any(file, forms)]


def _has_any(file, forms):
    try:
        data = file.read_bytes()
    except PermissionError:
        # Windows locks the lock file and the index of the log against reading.
        return False
    return any(form in data for form in forms)


def flipped(text, at=-8):
    """Return a text with one other character."""
    return type(text)(text[:at] + ("B" if text[at] == "A" else "A") + text[at + 1 :])


async def alter(storage, task_id, **texts):
    """Replace stored texts of a task, and return its record as it was."""
    before = await storage.get(task_id)
    await storage.update(attrs.evolve(before, **texts))
    return before
