"""A program of an earlier release that has the file open, and evaluates what a test sends it."""

import json
from contextlib import contextmanager

from tests.sqlite.support import start_python

_PROGRAM = """
    import asyncio, inspect, json, logging, sys
    from datetime import timedelta
    sys.path.insert(0, sys.argv[1])
    import attrs
    from durable_queue import *
    from durable_queue_sqlite import SqliteQueueStorage

    @attrs.frozen
    class Job:
        task_type = "job"
        name: str

    async def handle(task, context):
        calls.append(task.name)
        if task.name == "fails":
            raise ValueError
        return task.name

    def make_queue(**options):
        made = DurableQueue(storage, **options)
        made.register(Job, handle)
        return made

    async def as_json(tasks):
        return [task.to_json() for task in await tasks]

    async def until(condition):
        while not condition():
            await asyncio.sleep(0.005)

    async def main():
        global storage, calls, queue
        async with SqliteQueueStorage(sys.argv[2]) as storage:
            calls, queue = [], make_queue()
            while line := await asyncio.to_thread(sys.stdin.readline):
                try:
                    answer = eval(line, globals())
                    if inspect.isawaitable(answer):
                        answer = await asyncio.wait_for(answer, 30)
                except Exception as error:
                    answer = f"{type(error).__name__}: {error}"
                print(json.dumps(answer, default=repr), flush=True)

    logging.disable()
    asyncio.run(main())
"""


@contextmanager
def earlier_program(release, path):
    """Yield a function from an expression to its awaited value, or to the text of its error."""
    with start_python(_PROGRAM, release, path) as program:

        def ask(expression):
            print(expression, file=program.stdin, flush=True)
            return json.loads(program.stdout.readline() or program.stderr.read())

        try:
            assert ask("calls") == []
            yield ask
        finally:
            program.kill()
