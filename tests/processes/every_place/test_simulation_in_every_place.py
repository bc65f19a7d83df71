"""A function with any `run_in` works in simulated time (S33.7)."""

import pytest

from durable_queue.testing import simulate
from tests.processes.every_place.conftest import only_in
from tests.testing.simulation.shop import HOUR, flaky, make_queue

pytestmark = [only_in("thread", "process", "dask", relay=False), pytest.mark.parametrize("seed", [None, 1])]


def test_retries_skip_their_pauses(place, seed):
    """S33.7."""
    with simulate(seed=seed) as clock, make_queue() as queue:
        queue.register(flaky, run_in=new_runner(place), timeout=1, replace=True)
        task_id = queue.enqueue(flaky.bind(2))

        assert (queue.result(task_id), clock.monotonic()) == (3, 2 * HOUR)


def test_a_stand_in_runs_here(place, seed):
    """S33.7."""
    calls = []
    with (
        simulate(seed=seed, stand_ins={flaky: lambda number: calls.append(number) or 7}),
        make_queue() as queue,
    ):
        queue.register(flaky, run_in=new_runner(place), replace=True)

        assert (queue.result(queue.enqueue(flaky.bind(2), delay=HOUR)), calls) == (7, [2])


def new_runner(place):
    """A runner serves one queue, and the place has a queue of its own."""
    return type(place.run_in)(place.cluster.address) if place.name == "dask" else place.run_in
