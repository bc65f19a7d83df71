"""Processes that are forked while a queue is at work: the parent goes on, the child is told and ends (S2.9)."""

import pytest

from tests.sqlite.support import execute, needs_fork, run_python

pytestmark = [needs_fork, pytest.mark.slow]

_QUEUE = """
    import asyncio, multiprocessing, os, sys, threading
    from durable_queue import DurableQueue, QueueStateError
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.helpers.support import Work

    children, fork_outside = [], None

    async def run_queue():
        global queue
        async with SqliteQueueStorage(sys.argv[1]) as storage:
            queue = DurableQueue(storage, max_concurrent_tasks=4)
            queue.register(Work, work)
            async with queue:
                await queue.enqueue_all([Work(n) for n in range(64)])
                if fork_outside:
                    await fork_outside()
                await queue.drain()
                print({status.value: count for status, count in (await queue.counts()).items() if count})
        ended = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
        print(len(ended), sorted(set(ended)), flush=True)

    async def be_refused():
        for call in (
            queue.enqueue(Work(1000)), queue.close(), queue.stop(), queue.drain(), queue.wait("x"), queue.start(),
            queue.pause(), queue.cancel("x"), queue.get_task("x"), queue.get_tasks(), queue.counts(),
        ):
            try:
                await call
            except QueueStateError as error:
                assert "another process" in str(error), error
            else:
                raise AssertionError(call)
"""

_COROUTINE = """
    async def work(task, context):
        if task.n % 4 == 0:
            child = os.fork()
            if child:
                children.append(child)
                return
            if task.n % 8 == 0:
                await be_refused()
            sys.exit(7)
"""

_PLAIN = """
    def work(task, context):
        if task.n % 4 == 0:
            child = os.fork()
            if child:
                children.append(child)
                return
            if task.n % 8 == 0:
                asyncio.run(be_refused())
                try:
                    context.call(queue.counts())
                except QueueStateError as error:
                    assert "another process" in str(error), error
                try:
                    context.report_progress(0.5)
                except QueueStateError:
                    pass
                else:
                    sys.exit("the report was taken")
            sys.exit(7)
"""

_MULTIPROCESSING = """
    # `start` collects every child that has ended. A `join` in another thread could then return without an exit code.
    collecting = threading.Lock()

    def in_child(n):
        if n % 8 == 0:
            asyncio.run(be_refused())
        sys.exit(7)

    def work(task, context):
        if task.n % 4 == 0:
            process = multiprocessing.get_context("fork").Process(target=in_child, args=(task.n,))
            with collecting:
                process.start()
            with collecting:
                process.join()
            assert process.exitcode == 7
            children.append(os.fork() or os._exit(7))
"""

_RETURNS = """
    async def work(task, context):
        if task.n % 4 == 0:
            child = os.fork()
            if child:
                children.append(child)
"""

_OUTSIDE = """
    async def work(task, context):
        await asyncio.sleep(0.003)

    async def fork_outside():
        for _ in range(5):
            await asyncio.sleep(0.005)
            child = os.fork()
            if not child:
                os._exit(7)
            children.append(child)
"""

_WHILE_IT_LOOKS = """
    from datetime import timedelta
    from durable_queue._core.engine.loop import timers

    timers.POLL_EVERY = timedelta(milliseconds=1)
"""


@pytest.mark.parametrize(
    ("program", "ended"),
    [
        pytest.param(_COROUTINE, "16 [7]", id="coroutine"),
        pytest.param(_PLAIN, "16 [7]", id="plain function"),
        pytest.param(_MULTIPROCESSING, "16 [7]", id="multiprocessing"),
        pytest.param(_RETURNS, "16 [0]", id="child that returns"),
        pytest.param(_OUTSIDE, "5 [7]", id="outside of handlers"),
        pytest.param(_WHILE_IT_LOOKS + _OUTSIDE, "5 [7]", id="outside of handlers, while the queue looks"),
    ],
)
def test_a_fork_beside_a_running_queue(file, program, ended):
    """S2.9: in the child every call is refused and it ends by itself; the parent finishes all."""
    said = run_python(f"{_QUEUE}{program}\n    asyncio.run(run_queue())", file)

    assert said.splitlines() == ["{'completed': 64}", ended]
    assert execute(file, "PRAGMA integrity_check") == [("ok",)]
    assert execute(file, "SELECT count(*), sum(attempts) FROM tasks") == [(64, 64)]
