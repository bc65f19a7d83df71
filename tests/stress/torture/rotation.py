"""Kill a rotation of keys twelve times, from its first write to its last, and see that the next one finishes it."""

import argparse
import asyncio
import logging
import multiprocessing
import random
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, NamedTuple

from durable_queue import EncryptionError, StoredTask, TaskStatus
from durable_queue._core.rules import old_entries
from durable_queue.encryption import Keys
from durable_queue.encryption import _rotation as rotation
from durable_queue.testing import FlakyStorage
from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._operations import encrypting
from tests.encryption.support import both, files_with_secret, new, old
from tests.stress.torture.death import Death, Moment
from tests.stress.torture.rotation_store import ask, fill, mark, queue_on, send


class Point(NamedTuple):
    """Where a process dies: in the first write after its nth call of a method of the storage."""

    method: str
    nth: int
    moment: Moment
    consumes: bool = False


def points(tasks: int, chance: random.Random) -> list[Point]:
    """Return twelve, each further on than the one before; every rotation reads from the first task again."""
    fifth = tasks // rotation.BATCH // 5
    batches = [part * fifth + chance.randint(2, fifth - 1) for part in range(5)]
    # A fiftieth of the tasks have a step, and half as many a marker.
    step_batches = tasks // 50 // encrypting.BATCH
    moments = list(Moment)
    return [
        # The new key comes into use, and then the old one is retired.
        *[Point("set_keys_in_use", 1, Moment.AFTER)] * 2,
        # A tenth of the tasks have an entry, which makes ten batches or more. The first list is only a check.
        Point("list_entries", chance.randint(2, 5), chance.choice(moments)),
        Point("list_entries", chance.randint(7, 10), chance.choice(moments)),
        *(
            Point("get_by_status", batch * len(TaskStatus), chance.choice(moments), consumes=part % 2 == 0)
            for part, batch in enumerate(batches)
        ),
        Point("rewrite_results", chance.randint(1, step_batches), chance.choice(moments), consumes=True),
        Point("rewrite_results", step_batches + 2, chance.choice(moments)),
        # The old key would go out of use.
        Point("set_keys_in_use", 1, Moment.BEFORE),
    ]


async def rotate_until(path: Path, point: Point) -> None:
    """Rotate, and die."""
    death = Death(None)
    death.watch()
    async with SqliteQueueStorage(path) as file:
        storage = FlakyStorage(file)
        queue = queue_on(storage, both)
        if point.consumes:
            await queue.start()
        gate = storage.gate(point.method, nth=point.nth)

        async def aim() -> None:
            await gate.reached()
            death.come_in_next_write(point.moment)
            gate.release()

        aiming = asyncio.create_task(aim())
        await queue.reencrypt()
        aiming.cancel()
        await queue.close()


async def rotate(path: Path) -> int:
    async with SqliteQueueStorage(path) as storage:
        return await queue_on(storage, both).reencrypt()


async def read(path: Path, keys: Keys) -> list[StoredTask]:
    async with SqliteQueueStorage(path) as storage:
        return await queue_on(storage, keys).get_tasks()


async def is_refused(path: Path, keys: Keys) -> bool:
    async with SqliteQueueStorage(path) as storage:
        queue = queue_on(storage, keys)
        try:
            await queue.start(paused=True)
        except EncryptionError:
            return True
        await queue.close()
        return False


async def check_with_the_new_key(path: Path, before: list[StoredTask]) -> None:
    """Compare the records, use every step, marker and cached result, and compact."""
    async with SqliteQueueStorage(path, synchronous="NORMAL") as storage, queue_on(storage, new) as queue:
        await queue.drain()
        for was, task in zip(before, await queue.get_tasks(), strict=True):
            if was.type == "live":
                found = task.id, task.payload, task.metadata, task.result
                assert found == (was.id, was.payload, was.metadata, was.payload["text"]), task.to_json()
            else:
                assert task.to_json() == was.to_json(), (task.to_json(), was.to_json())
        texts, cached = {}, {function.__name__: function for function in (ask, send)}
        for was in before:
            if was.type == "stepwise":
                texts[await queue.retry(was.id)] = was.payload["text"]
            elif was.type == "mark":
                again = await queue.enqueue(
                    mark.bind(str(path), "again"), idempotency_key=was.idempotency_key
                )
                texts[again] = was.payload["text"]
        calls = [cached[was.type].bind(was.result) for was in before if was.type in cached]
        repeated = await queue.enqueue_all(calls)
        assert repeated
        # A wait would never end for a task that is parked.
        await queue.drain()
        for task_id, text in texts.items():
            task = await queue.get_task(task_id)
            assert task.result == text, task.to_json()
        for task_id in repeated:
            task = await queue.get_task(task_id)
            assert (task.skipped, task.result) == (True, task.payload["text"]), task.to_json()
        await storage.compact()


def files_with_the_old_key(folder: Path) -> list[str]:
    return [file.name for file in folder.iterdir() if old.ids[0].encode() in file.read_bytes()]


def in_child(function: Callable[..., Coroutine[Any, Any, None]], *arguments: object) -> int | None:
    """Run a coroutine function in a fork, and return its exit code."""
    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(function(*arguments)))
    child.start()
    child.join()
    return child.exitcode


def seconds_undisturbed(path: Path) -> float:
    """Return how long the rotation of a copy takes."""
    with tempfile.TemporaryDirectory(dir=path.parent) as folder:
        copy = Path(shutil.copy(path, folder))
        began = time.monotonic()
        asyncio.run(rotate(copy))
        return time.monotonic() - began


def torture(folder: Path, tasks: int, seed: int) -> str:
    """Return what was done; raise if something is lost or left."""
    path = folder / "queue.db"
    assert in_child(fill, path, tasks) == 0
    before = asyncio.run(read(path, old))
    assert {task.status for task in before} == set(TaskStatus)
    assert files_with_secret(folder) == files_with_the_old_key(folder) == [path.name]
    seconds = seconds_undisturbed(path)

    kills = points(tasks, random.Random(seed))
    for point in kills:
        assert in_child(rotate_until, path, point) == -signal.SIGKILL, f"{point} was not reached"
        for keys in old, new:
            assert asyncio.run(is_refused(path, keys)), f"{keys} is enough after {point}"
    assert asyncio.run(rotate(path)) == 0, "tasks were left although the last rotation had come to its end"

    ran = sum(task.type == "live" and task.status.is_terminal for task in asyncio.run(read(path, new)))
    assert ran, "no task has run during the rotation"
    assert asyncio.run(is_refused(path, old))
    asyncio.run(check_with_the_new_key(path, before))
    assert (left := files_with_secret(folder) + files_with_the_old_key(folder)) == [], left
    return (
        f"{len(before)} tasks have the new key after {len(kills)} kills, and {ran} ran meanwhile; "
        f"without kills it takes {seconds:.1f} s"
    )


def main() -> None:
    """Go."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress.torture.rotation", description=__doc__)
    parser.add_argument("--tasks", type=int, default=100_000, help="at least 500")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--folder", type=Path, help="where the file goes, and stays after a failure")
    options = parser.parse_args()
    # Thousands of tasks fail on purpose.
    logging.disable(logging.CRITICAL)
    # So that a small file also has batches to die in.
    rotation.BATCH = min(rotation.BATCH, options.tasks // 25)
    old_entries.BATCH = min(old_entries.BATCH, options.tasks // 100)
    encrypting.BATCH = min(encrypting.BATCH, options.tasks // 200)
    folder = Path(tempfile.mkdtemp(prefix="rotation-", dir=options.folder))
    print(f"The file is in {folder}", flush=True)
    print(torture(folder, options.tasks, options.seed))
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
