"""Crowds of quick jobs that run in relays, while the program cancels, holds and adds jobs."""

from tests.stress.torture.jobs import Chore, Once, Rerun, Until
from tests.stress.torture.process_run import ProcessRun
from tests.stress.torture.scenario import TWICE


def _crowd(name: str, size: int) -> list[Rerun]:
    return [Rerun(f"{name} {number}") for number in range(size)]


async def play_relays(run: ProcessRun) -> None:
    """Let relays end in each way: at a job that may not join, a failure, a hand-off, a wait and a call."""
    await run.enqueue_all([*_crowd("first", 7), Once("once"), *_crowd("second", 6), Chore("chore")])
    await run.enqueue_all(
        [*_crowd("third", 5), Rerun("flaky", fails=1), *_crowd("fourth", 5)], retry_policy=TWICE
    )
    await run.enqueue_all([Rerun("handed off", hands_off=True), *_crowd("fifth", 5)])
    await run.enqueue_all([Rerun("waits", waits=Until.ASKED), *_crowd("input", 12)])
    await run.enqueue(Rerun("join"), depends_on=[job.name for job in _crowd("input", 12)], priority=1)
    await run.enqueue_all(_crowd("last", 8))
    await run.ask("start")
    await run.begun("third 1")
    await run.ask("cancel", "fifth 2")
    await run.begun("waits")
    await run.ask("cancel", "waits", force=False)
    await run.enqueue_all(_crowd("urgent", 6), priority=2)
    await run.ended("join", "last 7", "urgent 5")
