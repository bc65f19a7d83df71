"""One running queue for each place, shared by the tests of a module because a process is slow to start."""

from contextlib import ExitStack
from datetime import timedelta
from functools import cache, partial

import pytest

from durable_queue import BlockingQueue, ManualGate, RunState
from durable_queue_sqlite import SqliteQueueStorage
from tests.dask.servers import Cluster
from tests.helpers.relay import forced_relay
from tests.helpers.waiting import until
from tests.processes.every_place import relaying
from tests.processes.every_place.cases import Case, as_coroutine, as_function
from tests.processes.every_place.stopping import run_case, run_case_async

LONG = timedelta(seconds=90)
PLACES = ("coroutine", "thread", "process", "dask")
IN_RELAY = {"coroutine": "coroutine in a relay", "thread": "thread in a relay"}
"""A test of one of these two places also runs there between two quick tasks, with the relay forced on."""

_MARKS = {"dask": pytest.mark.integration} | dict.fromkeys(IN_RELAY.values(), pytest.mark.medium)


def _parameters(names, *, relay=True):
    names = [*names, *(IN_RELAY[name] for name in names if relay and name in IN_RELAY)]
    return [pytest.param(name, marks=_MARKS.get(name, ())) for name in names]


def only_in(*names, relay=True):
    return pytest.mark.parametrize("place", _parameters(names, relay=relay), indirect=True)


def pytest_collection_modifyitems(items):
    """Leave out the places in a relay for a module with ``KEEPS_RELAY_OFF``. They would only repeat the usual ones."""

    def is_pointless(item):
        place = item.callspec.params.get("place") if hasattr(item, "callspec") else None
        return place in IN_RELAY.values() and getattr(item.module, "KEEPS_RELAY_OFF", False)

    items[:] = [item for item in items if not is_pointless(item)]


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
            BlockingQueue(storage, max_concurrent_tasks=relaying.SLOTS, stop_grace=timedelta(0), **options)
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


class PlaceInRelay(Place):
    """Has the relay forced on, and puts each task between two quick ones. `relays` says what has come of that."""

    def __init__(self, name, folder, stack, **options):
        self.relays = stack.enter_context(forced_relay())
        # By default a class task may not run again after a crash, and so joins no relay.
        super().__init__(name.split()[0], folder, stack, **{"rerun_interrupted": True} | options)
        neighbour = relaying.quick_async if self.name == "coroutine" else relaying.quick
        self.queue.register(neighbour)
        self.queue.enqueue = partial(relaying.enqueue_between, self.queue, self.queue.enqueue, neighbour)


@pytest.fixture(scope="module")
def place_named(request, tmp_path_factory):
    options = getattr(request.module, "QUEUE_OPTIONS", {})
    with ExitStack() as stack:
        yield cache(lambda name: Place(name, tmp_path_factory.mktemp(name), stack, **options))


@pytest.fixture(params=_parameters(PLACES))
def place(request, place_named, tmp_path_factory):
    with ExitStack() as stack:
        if request.param in IN_RELAY.values():
            # A new queue, because one marker or one `RetryAfter` of an earlier test would keep the relay off.
            options = getattr(request.module, "QUEUE_OPTIONS", {})
            place = PlaceInRelay(request.param, tmp_path_factory.mktemp("relay"), stack, **options)
        else:
            place = place_named(request.param)
        place.register()
        yield place
        place.queue.cancel_group("test")
        if place.queue.run_state is RunState.IDLE:
            place.queue.start()
