"""One running queue for each place, shared by the tests of a module because a process is slow to start."""

from contextlib import ExitStack
from datetime import timedelta
from functools import cache

import pytest

from durable_queue import BlockingQueue, ManualGate, RunState
from durable_queue_sqlite import SqliteQueueStorage
from tests.dask.servers import Cluster
from tests.helpers.waiting import until
from tests.processes.every_place.cases import Case, as_coroutine, as_function
from tests.processes.every_place.stopping import run_case, run_case_async

LONG = timedelta(seconds=90)
PLACES = ("coroutine", "thread", "process", "dask")


def _parameters(names):
    return [pytest.param(name, marks=[pytest.mark.integration] if name == "dask" else []) for name in names]


def only_in(*names):
    return pytest.mark.parametrize("place", _parameters(names), indirect=True)


class Place:
    def __init__(self, name, folder, stack, **options):
        self.name, self.file = name, str(folder / "queue.db")
        self.run_in = "thread" if name == "coroutine" else name
        if name == "dask":
            from durable_queue.dask import DaskRunner  # noqa: PLC0415 - `make test` has no Dask

            self.cluster = stack.enter_context(Cluster(folder))
            self.cluster.start(1)
            self.run_in = DaskRunner(self.cluster.address)
        storage = SqliteQueueStorage(self.file, synchronous="NORMAL")
        self.queue = stack.enter_context(
            BlockingQueue(storage, max_concurrent_tasks=2, stop_grace=timedelta(0), **options)
        )
        self.gate = ManualGate()
        self.queue.add_gate("shop", self.gate)

    def register(self, handler=None, **options):
        handler = handler or (as_coroutine if self.name == "coroutine" else as_function)
        self.queue.register(Case, handler, run_in=self.run_in, replace=True, **options)

    def enqueue(self, case, *arguments, **options):
        return self.queue.enqueue(Case(case.__name__, list(map(str, arguments))), group="test", **options)

    def submit(self, form, case, *arguments, **options):
        """Return the id of a case that runs as a "function" or as a "class", whose type has these options."""
        if form == "class":
            self.register(**options)
            return self.enqueue(case, *arguments)
        function = run_case_async if self.name == "coroutine" else run_case
        self.queue.register(function, run_in=self.run_in, replace=True, **options)
        return self.queue.enqueue(function.bind(Case(case.__name__, list(map(str, arguments)))), group="test")

    def begun(self, task_id):
        """Return the id of a task once it has reported progress."""
        until(lambda: self.queue.progress_of(task_id))
        return task_id

    def wait(self, task_id):
        return self.queue.wait(task_id, timeout=LONG)

    def run(self, case, *arguments, **options):
        """Return the final record of a case."""
        return self.wait(self.enqueue(case, *arguments, **options))

    def begin(self, case, *arguments, **options):
        """Return the id of a case once it has reported progress."""
        return self.begun(self.enqueue(case, *arguments, **options))


@pytest.fixture(scope="module")
def place_named(request, tmp_path_factory):
    options = getattr(request.module, "QUEUE_OPTIONS", {})
    with ExitStack() as stack:
        yield cache(lambda name: Place(name, tmp_path_factory.mktemp(name), stack, **options))


@pytest.fixture(params=_parameters(PLACES))
def place(request, place_named):
    place = place_named(request.param)
    place.register()
    yield place
    place.queue.cancel_group("test")
    if place.queue.run_state is RunState.IDLE:
        place.queue.start()
