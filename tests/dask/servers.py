"""A Dask scheduler and its workers as processes on the loopback interface."""

import asyncio
import os
import socket
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
HOST = "127.0.0.1"


class Cluster:
    """The scheduler keeps its port when it is started again."""

    def __init__(self, folder, threads=2):
        self.folder, self.threads = folder, threads
        self.scheduler, self.workers = None, []
        # Bound without listening, so that no other test is given the port while the scheduler is down.
        self._reserved = socket.socket()
        self._reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._reserved.bind((HOST, 0))
        self.port = self._reserved.getsockname()[1]
        self.address = f"tcp://{HOST}:{self.port}"
        if sys.platform != "linux":
            self._reserved.close()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.kill_all()
        self._reserved.close()

    def start(self, workers):
        """Start what is missing, and wait until it is ready."""
        new = []
        if self.scheduler is None:
            self.scheduler = self._spawn(0)
            new.append(self.scheduler)
        while len(self.workers) < workers:
            self.workers.append(self._spawn(self.threads))
            new.append(self.workers[-1])
        for process in new:
            assert process.stdout.readline().strip() == b"ready"

    def kill_worker(self):
        with self.workers.pop(0) as process:
            process.kill()

    def kill_all(self):
        if self.scheduler is not None:
            with self.scheduler:
                self.scheduler.kill()
        self.scheduler = None
        while self.workers:
            self.kill_worker()

    def _spawn(self, threads):
        return subprocess.Popen(
            [sys.executable, "-m", "tests.dask.servers", str(self.port), str(threads)],
            cwd=ROOT,
            env={
                **os.environ,
                "DASK_TEMPORARY_DIRECTORY": str(self.folder),
                "DASK_LOGGING__DISTRIBUTED": "error",
            },
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )


async def serve(port, threads):
    from distributed import Scheduler, Worker  # noqa: PLC0415 - only the servers need it

    local = {"host": HOST, "dashboard": False, "dashboard_address": f"{HOST}:0"}
    await (
        Worker(f"tcp://{HOST}:{port}", nthreads=threads, **local)
        if threads
        else Scheduler(port=port, **local)
    )
    print("ready", flush=True)
    # The pipe closes when the parent ends, however it ends.
    await asyncio.to_thread(sys.stdin.read)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(serve(*map(int, sys.argv[1:])))
