"""Gzip each file of a folder and PUT it to URL/NAME.gz. Each run resumes all uploads that ./.upload holds."""

# ruff: noqa: ASYNC240, D101, D103
import asyncio
import gzip
import logging
import sys
from dataclasses import dataclass
from datetime import timedelta
from hashlib import sha256
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import quote, urlsplit
from urllib.request import Request, urlopen

from durable_queue import DurableQueue, RateLimit, RetryPolicy, TaskContext, TaskGraph

STATE = Path(".upload").resolve()
SECOND = timedelta(seconds=1)
BACKOFF = RetryPolicy.exponential(max_attempts=8, initial_delay=SECOND / 4, jitter=True)


@dataclass
class Pack:
    source: Path
    archive: Path


@dataclass
class Send:
    archive: Path
    url: str


def pack(task: Pack, _: TaskContext) -> None:
    if not 0 < task.source.stat().st_size <= 100_000_000:
        raise ValueError("the file is empty or larger than 100 MB")
    task.archive.write_bytes(gzip.compress(task.source.read_bytes()))


def send(task: Send, _: TaskContext) -> None:
    # A crash can repeat the request, which is harmless with PUT.
    urlopen(Request(task.url, task.archive.read_bytes(), method="PUT"), timeout=30).close()


def is_temporary(error: BaseException) -> bool:
    return error.code in (429, 503) if isinstance(error, HTTPError) else isinstance(error, OSError)


def retry_after(error: BaseException) -> timedelta | None:
    seconds = error.headers.get("Retry-After", "") if isinstance(error, HTTPError) else ""
    return int(seconds) * SECOND if seconds.isdecimal() else None


async def submit(queue: DurableQueue, file: Path, name: str, urls: list[str]) -> list[str]:
    # An unchanged file has the same key in every run, so its tasks are stored once.
    key = sha256(repr((file, name, file.stat().st_mtime_ns, urls)).encode()).hexdigest()
    graph = TaskGraph()
    packed = graph.add(Pack(file, STATE / key), name=f"pack {name}")
    for url in urls:
        task = Send(STATE / key, f"{url.rstrip('/')}/{quote(name)}.gz")
        graph.add(task, name=f"send {name} to {url}", depends_on=[packed], retry_policy=BACKOFF)
    await queue.retry_group(key)
    return list((await queue.enqueue_graph(graph, key=key, group=key)).values())


async def main(folder: Path, urls: list[str]) -> int:
    queue = DurableQueue(STATE / "queue.db", max_concurrent_tasks=4, rerun_interrupted=True, start=False)
    queue.register(Pack, pack, type="pack")
    queue.register(Send, send, type="send", retry_if=is_temporary, retry_delay=retry_after)
    limit = RateLimit(10, per=SECOND)
    queue.add_rate_limit("host", limit, types=[Send], key_of=lambda task: urlsplit(task.url).netloc)
    async with queue:  # After Ctrl+C, leaving the block waits for the running handlers.
        ids = []
        for file in sorted(folder.rglob("*")):
            if file.is_file() and STATE not in file.parents:
                ids += await submit(queue, file, file.relative_to(folder).as_posix(), urls)
        await queue.start()
        for number, task_id in enumerate(ids, 1):
            await queue.wait(task_id)
            print(f"\r{number} of {len(ids)} tasks", end="", flush=True)
        failed = [task for task in await queue.wait_all(ids) if task.status == "failed"]
    print(f"\r{len(ids)} of {len(ids)} tasks, {len(failed)} failed")
    for task in failed:
        print(f"{task.name}: {task.last_failure and task.last_failure.error}")
    return 1 if failed else 0


if __name__ == "__main__":
    has_urls = len(sys.argv) > 2 and all(urlsplit(url).scheme in ("http", "https") for url in sys.argv[2:])
    if not has_urls or not Path(sys.argv[1]).is_dir():
        sys.exit(f"usage: python upload_folder.py EXISTING_FOLDER http://URL...\n{__doc__}")
    STATE.mkdir(exist_ok=True)
    logging.basicConfig(filename=STATE / "log.txt")
    try:
        sys.exit(asyncio.run(main(Path(sys.argv[1]).resolve(), sys.argv[2:])))
    except KeyboardInterrupt:
        sys.exit("\ninterrupted; run it again to resume")
