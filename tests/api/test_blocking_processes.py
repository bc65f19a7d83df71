"""Programs that end, fork or are told to end while a blocking queue is at work: real processes, real signals."""

import signal

import pytest

from durable_queue import TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.platforms import needs_signals
from tests.sqlite.support import needs_fork, run_python, start_python

pytestmark = pytest.mark.slow

PROGRAM = """
    import asyncio, multiprocessing, os, signal, sys, threading, time
    from datetime import timedelta
    from durable_queue import BlockingQueue, DurableQueue, QueueStateError, RunState, stop_on_signals
    from durable_queue_sqlite import SqliteQueueStorage
    from tests.helpers.support import Work

    begun = threading.Event()

    async def forever(task, context):
        begun.set()
        await asyncio.Event().wait()

    def forever_in_thread(task, context):
        begun.set()
        time.sleep(600)

    def open_queue(handler, **options):
        queue = BlockingQueue(SqliteQueueStorage(sys.argv[1]), **options)
        queue.register(Work, handler)
        return queue

    def say(line):
        print(line, flush=True)
"""


@pytest.fixture
def start(file):
    """Starts a program over the file, and ends what is left of it."""
    started = []

    def start(code):
        started.append(start_python(PROGRAM + code, file))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


def stored(file, make_queue):
    """What is in the file, which is free for the next queue."""
    queue = make_queue(SqliteQueueStorage(file))
    tasks = [(task.payload["n"], task.status, task.attempts) for task in queue.get_tasks()]
    queue.start(paused=True)
    queue.close()
    return tasks


@pytest.mark.parametrize(
    ("handler", "left"),
    [("forever", (TaskStatus.PENDING, 0)), ("forever_in_thread", (TaskStatus.RUNNING, 1))],
)
def test_a_program_that_forgets_to_close(make_queue, file, handler, left):
    """S13.6: it ends with its tasks stored; a coroutine's task is put back, a thread's is left for recovery."""
    code = f"""
    queue = open_queue({handler})
    queue.start()
    queue.enqueue_all([Work(1), Work(2)])
    begun.wait()
    """
    run_python(PROGRAM + code, file)

    assert stored(file, make_queue) == [(1, *left), (2, TaskStatus.PENDING, 0)]


def test_a_program_that_forgets_many_queues(file):
    """S13.6: they are waited for together, also when a handler keeps each event loop from answering."""
    code = """
    import atexit
    from durable_queue import MemoryQueueStorage
    from durable_queue._api.threads import exiting

    async def block(task, context):
        begun.set()
        time.sleep(600)

    queues = [BlockingQueue(MemoryQueueStorage()) for _ in range(40)]
    for queue in queues:
        queue.register(Work, block)
        queue.enqueue(Work(1))
        begun.clear()
        queue.start()
        begun.wait()
    exiting.EXIT_SECONDS = 1.0
    waits, join = [], exiting.LoopThread.join
    exiting.LoopThread.join = lambda thread, seconds: waits.append(seconds) or join(thread, seconds)
    atexit.unregister(exiting.close_unclosed)
    atexit.register(lambda: print(len(waits), sum(waits) < 2 * exiting.EXIT_SECONDS))
    atexit.register(exiting.close_unclosed)
    """
    assert run_python(PROGRAM + code, file).split() == ["40", "True"]


@needs_fork
def test_a_forked_child_is_refused(file):
    """S13.8: every call says so at once, leaving the block does nothing, and the parent goes on."""
    code = """
    with open_queue(lambda task, context: task.n) as queue:
        child = os.fork()
        if child == 0:
            signal.alarm(60)
            for call in (queue.counts, queue.stop, queue.close, queue.start, lambda: queue.register(Work)):
                try:
                    call()
                except QueueStateError as error:
                    assert "another process" in str(error), error
                else:
                    raise AssertionError(call)
            sys.exit(7)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        print(queue.wait(queue.enqueue(Work(5))).result)
    """
    assert run_python(PROGRAM + code, file).split() == ["7", "5"]


@needs_fork
def test_a_child_that_is_forked_while_the_queue_is_opened(file):
    """S13.8: it is refused too, and waits for no thread that it does not have."""
    code = """
    opening, forked = threading.Event(), threading.Event()

    class Slow(SqliteQueueStorage):
        async def __aenter__(self):
            opening.set()
            forked.wait()
            return await super().__aenter__()

    queue = BlockingQueue(Slow(sys.argv[1]))
    opener = threading.Thread(target=queue.counts)
    opener.start()
    opening.wait()
    child = os.fork()
    if child == 0:
        signal.alarm(10)
        try:
            queue.counts()
        except QueueStateError as error:
            os._exit(7 if "another process" in str(error) else 1)
    forked.set()
    opener.join()
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    """
    assert run_python(PROGRAM + code, file).split() == ["7"]


@needs_fork
def test_a_queue_that_is_not_open_yet_survives_a_fork(file):
    """S13.8: a program may define its queue and fork its workers afterwards."""
    code = """
    queue = open_queue(lambda task, context: task.n)
    child = os.fork()
    if child == 0:
        signal.alarm(60)
        with queue:
            print(queue.wait(queue.enqueue(Work(5))).result)
        sys.exit(0)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    """
    assert run_python(PROGRAM + code, file).split() == ["5", "0"]


BLOCKING = """
    with open_queue(forever) as queue, stop_on_signals(queue, grace=GRACE) as stopping:
        queue.enqueue(Work(1))
        begun.wait()
        say("begun")
        say(stopping.wait().name)
        HANG
    say("left")
"""
ASYNCIO = """
    async def main():
        async with SqliteQueueStorage(sys.argv[1]) as storage:
            queue = DurableQueue(storage)
            queue.register(Work, forever)
            async with queue, stop_on_signals(queue, grace=GRACE) as stopping:
                await queue.enqueue(Work(1))
                await asyncio.to_thread(begun.wait)
                say("begun")
                say((await stopping.wait()).name)
                HANG
        say("left")

    asyncio.run(main())
"""
both = pytest.mark.parametrize("program", [BLOCKING, ASYNCIO], ids=["blocking", "asyncio"])


@both
@needs_signals
def test_a_service_that_is_told_to_end(make_queue, file, program, start):
    """S13.9: SIGTERM, the grace, and the program leaves by its own way with nothing lost."""
    process = start(program.replace("GRACE", "timedelta(0)").replace("HANG", "pass"))
    assert process.stdout.readline() == "begun\n"
    process.send_signal(signal.SIGTERM)

    assert process.communicate(timeout=60) == ("SIGTERM\nleft\n", "")
    assert process.returncode == 0
    assert stored(file, make_queue) == [(1, TaskStatus.PENDING, 0)]


@both
@pytest.mark.parametrize(("grace", "count"), [("timedelta(0)", 2), ("timedelta(hours=1)", 3), ("None", 3)])
@needs_signals
def test_a_program_that_hangs_is_ended(program, grace, count, start):
    """S13.9: the third signal ends the process at once, or the second one after the grace."""
    # While it hangs, its event loop stands still too: nothing but the signal handler can end it.
    hang = "say('hangs'); [time.sleep(0.01) for _ in iter(int, 1)]"
    process = start(program.replace("GRACE", grace).replace("HANG", hang))
    assert process.stdout.readline() == "begun\n"
    process.send_signal(signal.SIGTERM)
    # The program and its handler speak for themselves, in any order.
    assert {process.stdout.readline() for _ in range(2)} == {"SIGTERM\n", "hangs\n"}
    last = (signal.SIGINT, signal.SIGHUP)[: count - 1]
    for number in last:
        assert process.poll() is None
        process.send_signal(number)

    _, errors = process.communicate(timeout=60)
    # Two that come at the same time are handled in any order.
    assert process.returncode in {128 + number for number in last}
    assert errors == ""


@needs_fork
def test_a_forked_child_can_be_ended(start):
    """S13.10: it inherits the handlers of its parent, and ends by a signal as if it had none."""
    process = start("""
    processes = multiprocessing.get_context("fork")
    is_there = processes.Event()

    def stay():
        is_there.set()
        # A signal that comes just before a wait is handled only after that wait, so each is short.
        while multiprocessing.parent_process().is_alive():
            multiprocessing.parent_process().join(0.1)

    with open_queue(forever) as queue, stop_on_signals(queue) as stopping:
        child = processes.Process(target=stay)
        child.start()
        # Python forgets signals that come while a process is being forked.
        is_there.wait()
        child.terminate()
        child.join()
        say(child.exitcode)
        say(stopping.received)
    """)

    assert process.communicate(timeout=60) == (f"{-signal.SIGTERM}\nNone\n", "")
