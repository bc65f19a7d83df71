"""How `run` says what has failed."""

import asyncio
import contextlib
import re
import sys
from pathlib import Path

import pytest

from durable_queue import MemoryQueueStorage, TaskFailedError, run, task
from durable_queue.encryption import Keys, new_key


@task
def clean(file: Path) -> Path:
    return file


@task
def send(row: dict[str, str], file: Path, attempt: int = 0) -> None:
    if row["to"] == "nobody":
        raise KeyError("nobody")
    raise ValueError(f"no such \x1b[31mdomain: {row['to']}\nsecond line")


@task
def merge(addresses: list[str], *, tolerates: bool = False) -> list[None]:
    file = clean.bind(Path("letter.txt")).output
    calls = [send.bind(attempt=1, file=file, row={"to": one, "about": "x" * 500}) for one in addresses]
    return [call.output_or(None) if tolerates else call.output for call in calls]


def without_ids(text):
    return re.sub(r", task \w{8}", "", text).splitlines()


def failure_of(call, storage=None, **options):
    with pytest.raises(TaskFailedError) as raised:
        run(call, storage or MemoryQueueStorage(), progress=False, **options)
    return "\n".join([str(raised.value), *raised.value.__notes__])


@pytest.fixture
def on_terminal(capsys, monkeypatch):
    """Return a function that makes the captured stderr pass for a terminal."""
    return lambda: monkeypatch.setattr(sys.stderr, "isatty", lambda: True)


def test_failures_are_grouped_and_show_a_path_that_was_an_output(capsys):
    """S30.6, S30.12: a pipe gets nothing beyond the exception."""
    text = failure_of(merge.bind(["nobody", *"abcdefg"]))
    assert without_ids(text)[1:-1] == [
        "8 of 10 tasks failed:",
        "  1 call of send with KeyError:",
        "    send(..., letter.txt, 1)",
        "  7 calls of send with ValueError:",
        *["    send(..., letter.txt, 1)"] * 5,
        "    and 2 more",
    ]
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("tolerates", [False, True])
def test_a_terminal_gets_the_arguments_and_the_first_line_of_each_error(
    on_terminal, capsys, caplog, tolerates
):
    """S30.12: the exception and the log get neither."""
    on_terminal()
    call = merge.bind(["ada@"], tolerates=tolerates)
    travelling = run(call, MemoryQueueStorage(), progress=False) if tolerates else failure_of(call)
    assert "ada@" not in f"{travelling} {caplog.text}"
    assert re.fullmatch(
        r"    send\(row=\{'to': 'ada@', 'about': 'x{9,40}\.\.\.x{9,40}'\}, file=letter.txt, attempt=1\): "
        r"no such \\x1b\[31mdomain: ada@",
        without_ids(capsys.readouterr().err)[2],
    )


@pytest.mark.parametrize("tolerates", [False, True])
def test_a_terminal_gets_no_data_of_an_encrypted_run(on_terminal, capsys, tolerates):
    """S30.12."""
    on_terminal()
    with contextlib.suppress(TaskFailedError):
        run(merge.bind(["ada@"], tolerates=tolerates), "run.db", progress=False, encryption=Keys([new_key()]))
    said = capsys.readouterr().err
    assert ("ada@" in said, "letter" in said, "send(...)" in said) == (False, False, tolerates)


def test_an_object_of_an_earlier_event_loop_is_explained():
    """S30.6."""
    connections = asyncio.Semaphore(1)

    @task
    async def fetch() -> None:
        async def use():
            async with connections:
                await asyncio.sleep(0)

        await asyncio.gather(use(), use())

    run(fetch.bind(), MemoryQueueStorage())
    assert "Each call of run has its own event loop" in failure_of(fetch.bind())
    assert "event loop" not in failure_of(merge.bind(["a"]))
