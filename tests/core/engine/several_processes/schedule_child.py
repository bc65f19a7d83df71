"""A program with a schedule that is killed around a commit: ``python schedule_child.py WRITE:MOMENT FILE MARKS``.

The writes are counted from the moment at which a run becomes due: the first notes that it is ready, the second is its
claim together with the next run, the third its outcome.
"""

import asyncio
import sys
from datetime import timedelta
from pathlib import Path

from durable_queue import DurableQueue, FakeQueueClock, RetryPolicy
from durable_queue.testing import run_until_idle
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work
from tests.stress.torture.death import Death, Kill

HOUR = timedelta(hours=1)
RETRIED = RetryPolicy.fixed(max_attempts=2, delay=timedelta(0))


async def work(task, context):
    """Complete."""


async def main(kill, file):
    death = Death(None)
    death.watch()
    clock = FakeQueueClock()
    async with SqliteQueueStorage(file) as storage:
        queue = DurableQueue(storage, clock=clock)
        queue.register(Work, work)
        await queue.schedule("hourly", Work(), every=HOUR, retry_policy=RETRIED)
        await queue.start()
        await run_until_idle(queue)
        death._kill = Kill(death.writes + kill.write, kill.moment)
        clock.advance(HOUR)
        await run_until_idle(queue)
        print("survived", flush=True)


if __name__ == "__main__":
    asyncio.run(main(Kill.parse(sys.argv[1]), Path(sys.argv[2])))
