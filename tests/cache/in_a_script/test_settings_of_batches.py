"""The items of a batched call share the comparisons of its settings."""

import pytest

from durable_queue import BlockingQueue, run, run_each
from durable_queue._cache.code.parts import Parts
from tests.script import world

pytestmark = pytest.mark.medium

SCRIPT = """
from durable_queue import batched

RATES = [1]

@task(cache=True)
@batched(50)
{kind} f(amounts: list[int]) -> list[int]:
    world.enter("f")
    return [amount * max(RATES) for amount in amounts]

@task(cache=True)
def single(amount: int) -> int:
    return amount * max(RATES)
"""


@pytest.fixture(params=["def", "async def"])
def script(edited, request):
    return edited.load(SCRIPT.format(kind=request.param))


@pytest.fixture
def digests(monkeypatch, script):
    """Has an item for each time that the cache has compared the setting."""
    taken, digest_again = [], Parts.digest_again

    def counting(parts, value):
        if value is script.RATES:
            taken.append(value)
        return digest_again(parts, value)

    monkeypatch.setattr(Parts, "digest_again", counting)
    return taken


def fail():
    raise OSError


@pytest.mark.parametrize("way", [run, run_each])
@pytest.mark.parametrize("kind", ["misses", "failures", "hits"])
def test_a_setting_is_compared_a_few_times_for_a_whole_call(script, edited, digests, way, kind):
    """S29.18: the task that begins a call is looked up before the others are claimed."""
    calls = [script.f.bind(amount) for amount in range(100)]
    if kind == "failures":
        world.hooks["f"] = fail
    elif kind == "hits":
        run(calls, edited.storage)
        digests.clear()

    results = list(way([call.output_or(None) for call in calls], edited.storage))

    assert results == ([None] * 100 if kind == "failures" else list(range(100)))
    assert 0 < len(digests) <= 6


def test_a_setting_is_compared_once_after_a_single_call(script, edited, digests):
    """S29.18: the other comparison is that of the look-up."""
    run(script.single.bind(1).options(expires_in=10**6), edited.storage)

    assert len(digests) == 2


def results(queue, script, amounts):
    ids = queue.enqueue_all([script.f.bind(amount).options(expires_in=10**6) for amount in amounts])
    return [queue.result(one) for one in ids]


def test_a_change_between_two_calls_is_noticed_for_each_item(script, edited):
    """S29.18."""
    with BlockingQueue(edited.storage, tasks=[script.f]) as queue:
        assert results(queue, script, [1, 2, 3]) == [1, 2, 3]
        script.RATES.append(2)

        assert results(queue, script, [1, 2, 3]) == [2, 4, 6]


def test_a_change_during_a_call_poisons_the_entry_of_no_item(script, edited):
    """S29.18."""
    with BlockingQueue(edited.storage, tasks=[script.f]) as queue:
        results(queue, script, [9])
        world.hooks["f"] = lambda: script.RATES.append(2)
        assert results(queue, script, [1, 2, 3]) == [2, 4, 6]
        world.hooks.clear()
        script.RATES.pop()

        assert results(queue, script, [1, 2, 3]) == [1, 2, 3]
