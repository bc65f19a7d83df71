"""A consumer or standby for `pool`. Each attempt and a child of it write to one journal until a file ``end`` exists."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from durable_queue import DurableQueue, RetryPolicy
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.support import Work


def beat(task, context):
    line = f"{task.n} {os.getpid()} {os.getppid()}"
    shell = f"while [ ! -e end ]; do echo {line} >> journal; sleep 0.02; done"
    with Path("journal").open("ab", buffering=0) as journal, subprocess.Popen(["sh", "-c", shell]):
        while not Path("end").exists():
            journal.write(f"{line}\n".encode())
            if task.n == 1:
                # In C with the GIL, until it is killed.
                os.nice(5)
                sum(range(10**11))
            time.sleep(0.002)


async def main(folder, count):
    os.chdir(folder)
    for number in signal.SIGINT, signal.SIGTERM:
        asyncio.get_running_loop().add_signal_handler(number, Path("end").touch)
    async with SqliteQueueStorage("queue.db", synchronous="NORMAL") as storage:
        queue = DurableQueue(
            storage, max_concurrent_tasks=2, standby=True, rerun_interrupted=True, max_interruptions=None
        )
        queue.register(Work, beat, run_in="process", retry_policy=RetryPolicy.none())
        ids = [await queue.enqueue(Work(n), deduplication_key=str(n)) for n in range(int(count))]
        async with queue:
            print("started", flush=True)
            for task_id in ids:
                await queue.result(task_id)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
