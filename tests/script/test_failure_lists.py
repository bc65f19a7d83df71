"""How `run` says what has failed."""

import asyncio
import contextlib
import logging
import re
import sys
from pathlib import Path

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, TaskFailedError, run, task
from durable_queue.encryption import Keys, new_key
from tests.script import world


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


def test_a_terminal_gets_the_list_once(on_terminal, capsys):
    """S30.6: the exception keeps the count."""
    on_terminal()
    error = failure_of(merge.bind(["ada@"]))
    assert "1 of 3 tasks failed; run has listed" in error
    assert (capsys.readouterr().err + error).count("1 call of send with ValueError") == 1


def logged_failures(caplog):
    warnings = (record.message for record in caplog.records if record.levelno >= logging.WARNING)
    return sorted(re.findall(r"of type '(\w+)' failed.*?: (\w+)", "\n".join(warnings)))


def test_the_log_has_the_first_failure_of_each_function_and_error_class(caplog):
    """S30.6: that holds for each call of `run`."""
    storage = MemoryQueueStorage()
    for _ in range(2):
        caplog.clear()
        failure_of(merge.bind(["a", "nobody", "b", "nobody"]), storage)
        assert logged_failures(caplog) == [
            ("merge", "DependencyFailedError"),
            ("send", "KeyError"),
            ("send", "ValueError"),
        ]


def test_all_failures_are_logged_with_tracebacks_and_in_any_other_queue(caplog):
    """S30.6, S22.19."""
    call = merge.bind(["a", "b"], tolerates=True)
    run(call, MemoryQueueStorage(), log_tracebacks=True)
    assert caplog.text.count("of type 'send' raised:") == 2
    caplog.clear()
    with BlockingQueue(MemoryQueueStorage(), tasks=[merge, clean, send]) as queue:
        queue.result(queue.enqueue(call))
    assert logged_failures(caplog) == [("send", "ValueError")] * 2


@pytest.mark.parametrize(
    ("cache", "tolerated", "needed", "repeated"),
    [
        (False, ["a", "bad", "b", "parent"], [], ["3 completed calls of mail"]),
        (True, ["a", "bad"], [], []),
        (False, ["bad"], [], []),
        (False, ["a", "b"], [], []),
        (False, ["a", "bad"], ["bad"], []),
    ],
    ids=["uncached", "cached", "none completed", "none failed", "the run fails"],
)
def test_a_run_that_returns_with_failures_says_what_the_next_one_repeats(
    capsys, cache, tolerated, needed, repeated
):
    """S30.6: the child of the parent counts. The parent does not, and neither does `clean`, which has no failure."""

    @task(cache=cache)
    def mail(to: str) -> None:
        if to == "bad":
            raise ConnectionError
        return mail.bind("child").output if to == "parent" else None

    @task
    def mail_all() -> tuple[Path, list[None]]:
        outputs = [mail.bind(to).output_or(None) for to in tolerated]
        return clean.bind(Path("list")).output, outputs + [mail.bind(to).output for to in needed]

    with pytest.raises(TaskFailedError) if needed else contextlib.nullcontext():
        run(mail_all.bind(), MemoryQueueStorage(), tasks=[mail, mail_all, clean])
    line = r"The run has returned, so the next one repeats (.*?)\. .* cache_by="
    assert re.findall(line, capsys.readouterr().err) == repeated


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


ASKS = """
@task(cache={cache!r})
def ask(row: str) -> str:
    world.enter(row)
    return row

@task
def f() -> list[str]:
    return [ask.bind(row).{output} for row in {rows!r}]
"""


@pytest.mark.parametrize(
    ("cache", "rows", "is_told"),
    [(True, "ab", True), (True, "b", False), ("arguments", "ab", False), (False, "ab", False)],
)
def test_the_list_says_if_an_edit_would_repeat_the_completed_calls(edited, cache, rows, is_told):
    """S30.6."""
    world.broken.add("b")
    tolerated = edited(ASKS.format(cache=cache, rows=rows, output="output_or('')"))
    source = ASKS.format(cache=cache, rows=rows, output="output")
    with pytest.raises(TaskFailedError) as raised:
        edited(source)

    for lines in tolerated.lines, raised.value.__notes__:
        assert any("An edit of ask" in one and 'cache="arguments"' in one for one in lines) == is_told
    if is_told:
        world.reset()
        assert (
            edited(source.replace("True", "'arguments'").replace("return row", "return row * 2")).calls == 1
        )
