"""An error shows what went wrong, and its advice can be followed."""

import pickle
import re
import subprocess
import sys
import traceback

import pytest

from durable_queue import PayloadError, TaskFailedError, TaskNotFoundError, UnknownTaskTypeError, task
from durable_queue.encryption import Keys, new_key
from durable_queue.testing import advance
from tests.architecture.sources import ROOT
from tests.core.engine.common import HOUR, atomic_only, memory_only
from tests.core.engine.functions.samples import broken
from tests.docs.pages import blocks

MESSAGE = "bad line hunter2"


@task
def count(line: str) -> int:
    if line in broken:
        raise ValueError(MESSAGE)
    return len(line)


@task
async def add(counts: list[int]) -> int:
    return sum(counts)


@task
async def count_text(text: str) -> int:
    return add.bind([count.bind(line).output for line in text.split()]).output


FUNCTIONS = [count, add, count_text]


async def error_of(queue, task_id):
    with pytest.raises(TaskFailedError) as caught:
        await queue.result(task_id)
    return caught.value


def files_in(text):
    return set(re.findall(r'File "(.*?)"', text))


@atomic_only
@pytest.mark.parametrize(
    "call",
    [count.bind("a"), add.bind([count.bind("a").output]), count_text.bind("a")],
    ids=["itself", "an input", "a child"],
)
async def test_the_error_names_the_first_failure_and_a_retry_that_works(make_queue, call):
    """S22.18."""
    broken.add("a")
    async with make_queue(tasks=FUNCTIONS) as queue:
        error = await error_of(queue, task_id := await queue.enqueue(call))
        printed = "".join(traceback.format_exception(error))

        assert (error.task.id, [error.cause]) == (task_id, await queue.get_tasks(type=count))
        assert re.search(r"'count'.* failed at 2030-01-01 00:00:00 UTC with ValueError\.", str(error))
        assert MESSAGE not in str(error) + repr(error)
        assert f"in count\n    raise ValueError(MESSAGE)\nValueError: {MESSAGE}\n" in printed
        assert files_in(printed) == {__file__}
        assert str(pickle.loads(pickle.dumps(error))) == str(error)

        broken.clear()
        await eval(re.search(r"queue\.retry\(.*?\)", str(error))[0])
        assert await queue.result(task_id) == 1


@memory_only
async def test_a_queue_with_keys_prints_no_text(make_queue):
    """S22.18."""
    broken.add("a")
    async with make_queue(tasks=FUNCTIONS, encryption=Keys([new_key()])) as queue:
        error = await error_of(queue, await queue.enqueue(count_text.bind("a")))

    assert MESSAGE not in "".join(traceback.format_exception(error))
    assert (error.__cause__, error.cause.last_failure.error) == (None, MESSAGE)


@memory_only
async def test_the_error_says_if_its_cause_has_been_retried_or_deleted(make_queue):
    """S22.18: the traceback of a task that has completed since is not shown."""
    broken.add("a")
    async with make_queue(tasks=FUNCTIONS) as queue:
        cause = (await error_of(queue, root := await queue.enqueue(count_text.bind("a")))).cause
        broken.clear()
        await queue.wait(await queue.retry(cause.id, dependents=False))
        retried = await error_of(queue, root)
        await queue.delete(cause.id)
        deleted = await error_of(queue, root)

    assert "it has been retried since, and is completed" in str(retried)
    assert f"because task {cause.id!r} is gone" in str(deleted)
    assert (retried.__cause__, deleted.__cause__, deleted.cause) == (None, None, None)


@memory_only
async def test_a_cancelled_task_has_no_traceback(make_queue):
    """S22.18."""
    queue = make_queue(tasks=FUNCTIONS)
    await queue.cancel(task_id := await queue.enqueue(count.bind("a")))
    error = await error_of(queue, task_id)

    assert "of 'count' was cancelled at" in str(error)
    assert error.__cause__ is None


@memory_only
async def test_a_refusal_has_only_the_frames_of_its_caller(make_queue):
    """S22.18."""
    queue = make_queue(tasks=FUNCTIONS)

    async def refused(error, function):
        with pytest.raises(error) as caught:
            await function()
        return files_in("".join(traceback.format_exception(caught.value)))

    assert await refused(TypeError, count.bind) == {__file__}
    assert await refused(TypeError, lambda: queue.register(len)) == {__file__}
    assert await refused(PayloadError, lambda: queue.enqueue(count.bind(1))) == {__file__}
    assert await refused(TaskNotFoundError, lambda: queue.retry("unknown")) == {__file__}


@memory_only
@pytest.mark.parametrize("is_on", [True, False])
async def test_log_tracebacks_logs_each_failed_attempt(make_queue, clock, caplog, is_on):
    """S22.19, S1.8."""
    broken.add("a")
    async with make_queue(tasks=[add, count_text], log_tracebacks=is_on) as queue:
        queue.register(count, retries=2)
        await queue.enqueue(count_text.bind("a"))
        await advance(queue, clock, HOUR)

    logged = [message for message in caplog.messages if MESSAGE in message]
    assert [message.split()[1] for message in logged] == (["1", "2", "3"] if is_on else [])
    assert all("raise ValueError(MESSAGE)" in message for message in logged)


def stderr_of(folder, script):
    (folder / "script.py").write_text(script, "utf-8")
    command = [sys.executable, "script.py"]
    return subprocess.run(command, cwd=folder, capture_output=True, encoding="utf-8", check=False).stderr


@pytest.mark.slow
def test_the_program_of_the_readme_ends_with_the_line_that_has_raised(tmp_path):
    """S22.18: on one screen, and without a frame of the library."""
    [script] = (block for block in blocks(ROOT / "README.md") if "def count(" in block.code)
    program = script.code.replace(", retries=3", "")
    broken = program.replace("return len(file.read_bytes().split())", 'raise ValueError("bad line")')
    printed = stderr_of(tmp_path, broken)

    assert 'in count\n    raise ValueError("bad line")\nValueError: bad line\n' in printed
    assert files_in(printed) == {str(tmp_path / "script.py")}
    assert len(printed.splitlines()) <= 20


@memory_only
async def test_a_function_that_was_defined_again_needs_replace(make_queue):
    """S22.1."""

    def define(factor):
        @task
        async def scale(number: int) -> int:
            return factor * number

        return scale

    async with make_queue(tasks=[define(1)]) as queue:
        scale = define(10)
        with pytest.raises(UnknownTaskTypeError, match=r"defined again.* replace=True"):
            await queue.enqueue(scale.bind(2))
        queue.register(scale, replace=True)

        assert await queue.result(await queue.enqueue(scale.bind(2))) == 20


TWICE = """
from durable_queue import BlockingQueue, MemoryQueueStorage, task

@task
def part() -> None: ...

if __name__ == "__main__":
    import script
    with BlockingQueue(MemoryQueueStorage(), tasks=[part]) as queue:
        queue.enqueue(script.part.bind())
"""


@pytest.mark.slow
def test_a_script_that_is_imported_a_second_time_is_told_so(tmp_path):
    """S22.1."""
    assert "script.part is not registered, but __main__.part is" in stderr_of(tmp_path, TWICE)
