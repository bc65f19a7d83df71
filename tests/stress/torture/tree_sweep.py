"""Kill the program of `tree` before and after each write, wherever its handlers run, and start it again."""

import argparse
import asyncio
import json
import os
import shutil
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, nullcontext
from functools import wraps
from importlib import import_module
from importlib.util import find_spec
from itertools import count
from pathlib import Path
from typing import Any

from durable_queue import DurableQueue, StoredTask, TaskStatus, task
from durable_queue_sqlite import SqliteQueueStorage
from tests.dask.servers import Cluster
from tests.helpers.relay import forced_relay
from tests.stress.torture import tree
from tests.stress.torture.death import Death, Kill, Moment
from tests.stress.torture.look import look
from tests.stress.torture.rounds import LONGEST, fork

PLACES = ("coroutine", "thread", "process", "dask", "relay")
"""The last one has plain functions in one slot, with the relay forced on."""

Stored = Mapping[str, StoredTask]


async def program(folder: Path, place: str, run_in: Any) -> None:
    """Do what a user's program does, the first time and after a crash alike."""
    async with SqliteQueueStorage(folder / "queue.db", synchronous="NORMAL") as storage:
        queue = DurableQueue(storage, max_concurrent_tasks=1 if place in ("coroutine", "relay") else 2)
        for name in tree.FUNCTIONS:
            if place == "coroutine":
                # In the module, where the handlers find each other.
                setattr(tree, name, _as_coroutine(getattr(tree, name)))
            queue.register(getattr(tree, name), run_in=run_in)
        async with queue:
            root = await queue.enqueue(
                tree.root.bind(str(folder / "calls"), "root"), key="root", group="tree"
            )
            (folder / "result").write_text(json.dumps(await queue.result(root)))
            await queue.wait_group("tree")


def _as_coroutine(function: Any) -> Any:
    @wraps(function.bind.function)
    async def coroutine(*arguments: Any, **named: Any) -> Any:
        return function(*arguments, **named)

    return task(**function.bind.options)(coroutine)


def play(folder: Path, kill: Kill, run: Callable[[Path], None]) -> list[str] | None:
    """Run the program until it is killed and then to its end; return the findings, or None if it was not killed."""
    output = folder / "output.txt"

    def status_of(death: Death) -> int:
        def child() -> None:
            signal.alarm(LONGEST)
            death.watch()
            run(folder)

        return os.waitstatus_to_exitcode(os.waitpid(fork(output, child), 0)[1])

    status = status_of(Death(kill))
    if status not in (0, -signal.SIGKILL) or output.read_text():
        return [f"the first process ended with the status {status}: {output.read_text()}"]
    before = look(folder / "queue.db", folder / "before")
    if status == 0:
        return [*before.faults, *check_end(folder, {}, before.stored)] or None
    if (status := status_of(Death(None))) or output.read_text():
        return [f"the second process ended with the status {status}: {output.read_text()}"]
    after = look(folder / "queue.db", folder / "after")
    return [
        *before.faults,
        *check_whole(before.stored),
        *after.faults,
        *check_end(folder, before.stored, after.stored),
    ]


def check_whole(stored: Stored) -> Iterator[str]:
    """S23.1, S23.2, S23.8: a task is stored once, with the return of its parent, which ends with its last child."""
    names = Counter(one.payload["name"] for one in stored.values())
    have_returned = {one.payload["name"] for one in stored.values() if one.children}
    for name, parents in tree.STORED_BY.items():
        if names[name] != (not have_returned.isdisjoint(parents) if parents else bool(stored)):
            yield f"{name} is stored {names[name]} times when {sorted(have_returned)} have returned"
    for one in stored.values():
        is_open = any(other not in stored or not stored[other].status.is_terminal for other in one.depends_on)
        if is_open != (one.status is TaskStatus.WAITING):
            yield f"{one.payload['name']} is {one.status.value} with{'' if is_open else 'out'} an open dependency"


def check_end(folder: Path, before: Stored, after: Stored) -> Iterator[str]:
    """S7.10, S23: the result is the same, nothing is lost, and only a handler that the kill has met runs twice."""
    yield from check_whole(after)
    if (result := json.loads((folder / "result").read_text())) != tree.RESULT:
        yield f"the result is {result}"
    yield from (f"{before[lost].payload['name']} is lost" for lost in before.keys() - after.keys())
    calls = Counter((folder / "calls").read_text().splitlines())
    for one in after.values():
        name = one.payload["name"]
        if one.status is not (TaskStatus.FAILED if name == "broken" else TaskStatus.COMPLETED):
            yield f"{name} is {one.status.value} at the end: {one.last_failure}"
        was_running = one.id in before and before[one.id].status is TaskStatus.RUNNING
        if not 1 <= calls[name] <= 1 + was_running:
            yield f"the handler of {name} was called {calls[name]} times"


def sweep(folder: Path, place: str, every: int) -> tuple[int, list[str]]:
    """Kill at every so many writes, until the program ends first; return the number of kills and the findings."""
    with ExitStack() as stack:
        if place == "dask":
            cluster = stack.enter_context(Cluster(folder))
            cluster.start(1)
            # Once, and not in every process.
            runner = import_module("durable_queue.dask").DaskRunner

        def run(where: Path) -> None:
            run_in = (
                runner(cluster.address) if place == "dask" else "process" if place == "process" else "thread"
            )
            with forced_relay() if place == "relay" else nullcontext():
                asyncio.run(program(where, place, run_in))

        kills = (Kill(write, moment) for write in count(every, every) for moment in Moment)
        for number, kill in enumerate(kills):
            (where := folder / f"{place} {kill}").mkdir()
            findings = play(where, kill, run)
            if findings != []:
                return number, [f"{where.name}: {finding}" for finding in findings or ()]
            shutil.rmtree(where)
    raise AssertionError("the kills have no end")


def main() -> int:
    """Sweep each place."""
    parser = argparse.ArgumentParser(prog="python -m tests.stress.torture.tree_sweep", description=__doc__)
    parser.add_argument("--place", action="append", choices=PLACES, help="all by default")
    parser.add_argument("--every", type=int, default=1, help="kill only at every so many writes")
    parser.add_argument("--folder", type=Path, help="where the files go; those of a failed run stay there")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="tree-", dir=arguments.folder)).resolve()
    told, findings = [], []
    for place in arguments.place or PLACES:
        if place == "dask" and find_spec("distributed") is None:
            told.append("dask left out, since it is not installed")
        else:
            kills, found = sweep(folder, place, arguments.every)
            told.append(f"{place} {kills}")
            findings += found
    if findings:
        print(*findings, f"FAILED; the files are in {folder}", sep="\n")
        return 1
    shutil.rmtree(folder)
    print(f"the same result and no task stored twice after each kill: {', '.join(told)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
