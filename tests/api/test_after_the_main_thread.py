"""Programs whose main thread ends while another thread goes on using a queue."""

import os
import subprocess
import sys
from textwrap import dedent, indent

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, logging, os, sys, threading

# On a busy machine, the exit warns of a pool process that takes more than a second to end.
logging.disable(logging.WARNING)

def define():
    global dq, convert, halve, look_up, plain, elsewhere, stepped, TASKS
    import durable_queue as dq
    convert, halve, look_up, plain, stepped = map(dq.task, [convert, halve, look_up, plain, stepped])
    elsewhere = dq.task(run_in="process")(elsewhere)
    TASKS = [convert, halve, look_up, plain, elsewhere, stepped]

async def convert(n: int) -> int:
    return await asyncio.to_thread(int, str(n))

async def halve(n: int) -> int:
    return await asyncio.get_running_loop().run_in_executor(None, int.__floordiv__, 2 * n, 2)

async def look_up(n: int) -> int:
    return (await asyncio.get_running_loop().getaddrinfo("127.0.0.1", n))[0][4][1]

def plain(n: int) -> int:
    return n

def elsewhere(n: int) -> int:
    return n

def stepped(n: int) -> int:
    context = dq.TaskContext.current()
    return context.step("first", lambda: context.call(asyncio.to_thread(abs, n)))

def started():
    queue = dq.BlockingQueue(sys.argv[1], tasks=TASKS)
    queue.start()
    return queue

def run_all(queue):
    ended = [queue.wait(queue.enqueue(one.bind(5))) for one in TASKS]
    return [task.last_failure.error if task.last_failure else task.result for task in ended]

def late():
    threading.main_thread().join()
{late}

if __name__ == "__main__":
{early}
    threading.Thread(target=late).start()
else:
    define()
"""

ALL_DONE = "[5, 5, 5, 5, 5, 5]"


@pytest.fixture
def run(tmp_path):
    """Runs `early` in the main thread and `late` after its end. Returns the output, if the program exits cleanly."""

    def run(early, late, store="queue.db"):
        parts = {"early": indent(dedent(early), "    "), "late": indent(dedent(late), "    ")}
        (tmp_path / "program.py").write_text(PROGRAM.format(**parts))
        done = subprocess.run(
            [sys.executable, "program.py", store],
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout.strip()

    return run


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)])
def address(request):
    if request.param == "sqlite":
        yield "queue.db"
        return
    server = request.getfixturevalue("postgres")
    server.execute("CREATE DATABASE late")
    yield server.dsn_of(database="late")
    server.execute("DROP DATABASE late WITH (FORCE)")


@pytest.mark.parametrize(
    ("early", "late"),
    [
        ("define(); queue = started(); run_all(queue)", "print(run_all(queue)); queue.close()"),
        ("define(); queue = started()", "print(run_all(queue))"),
        ("", "define(); queue = started(); print(run_all(queue)); queue.close()"),
    ],
    ids=["used before", "never closed", "imported after"],
)
def test_every_kind_of_task_completes(run, address, early, late):
    """S13.28."""
    assert run(early, late, address) == ALL_DONE


def test_a_script_runs(run):
    """S13.28."""
    late = "print([dq.run(one.bind(5), f'{n}.db', progress=False) for n, one in enumerate(TASKS)])"

    assert run("define()", late) == ALL_DONE


def test_calls_in_threads_overlap_and_pass_on_their_errors(run):
    """S13.28: there are more calls than threads, and the first two wait for each other."""
    late = """
        together = threading.Barrier(2)
        def call(n):
            if n < 2:
                together.wait()
            sys.exit(n)
        async def status(n):
            try:
                await asyncio.to_thread(call, n)
            except SystemExit as error:
                return error.code
        async def gather():
            return await asyncio.gather(*map(status, range(100)))
        print(started().begin(gather()).result() == list(range(100)))
    """

    assert run("define()", late) == "True"


def test_a_call_that_never_returns_does_not_delay_the_exit(run):
    """S13.28, S13.6."""
    late = """
        begun = threading.Event()
        queue = started()
        queue.begin(asyncio.to_thread(lambda: (begun.set(), threading.Event().wait()))).add_done_callback(
            lambda done: done.exception()
        )
        print(begun.wait(50))
    """

    assert run("define()", late) == "True"


def test_a_queue_on_the_programs_loop_works_and_leaves_that_loop_alone(run):
    """S13.28."""
    late = """
        from durable_queue_sqlite import SqliteQueueStorage
        async def main():
            async with SqliteQueueStorage("queue.db") as storage, dq.DurableQueue(storage, tasks=TASKS) as queue:
                for one in plain, elsewhere, convert:
                    print((await queue.wait(await queue.enqueue(one.bind(5)))).status)
                await storage.backup("copy.db")
        logging.disable()
        asyncio.run(main())
        print(os.path.exists("copy.db"))
    """

    assert run("define()", late).split() == ["completed", "completed", "failed", "True"]


@pytest.mark.integration
def test_the_dashboard_reads_a_blocking_queue(run):
    """S13.28."""
    late = """
        from durable_queue.web._source import QueueSource
        print(asyncio.run(QueueSource(started()).read(lambda queue: queue.get_tasks())))
    """

    assert run("define()", late) == "[]"


def test_the_script_is_still_known_as_a_file(run, tmp_path):
    """S13.28: a background worker watches that file."""
    late = """
        from durable_queue._core.util.loaded_modules import file_of
        print(file_of(sys.modules["__main__"]))
    """

    assert run("", late) == str(tmp_path / "program.py")


def test_the_code_of_the_script_still_counts_for_the_cache(run):
    """S13.28: otherwise a cached function of another module would not notice an edit of a helper in the script."""
    late = """
        from durable_queue._cache.code.scope import Scope
        print("__main__" in Scope(os.fspath))
    """

    assert run("", late) == "True"
