"""What the process does that is killed at each of its writes: a bit of everything, much of it at the same time."""

from datetime import timedelta
from typing import Any

from durable_queue import DependencyFailurePolicy, RetryPolicy, TaskStatus
from tests.stress.torture.jobs import ALWAYS, Chore, Job, Once, Rerun, Until
from tests.stress.torture.process_run import HOUR, SECOND, ProcessRun

FAIL, RUN = DependencyFailurePolicy.FAIL, DependencyFailurePolicy.RUN
TWICE = RetryPolicy.fixed(max_attempts=2, delay=SECOND)
THRICE = RetryPolicy.fixed(max_attempts=3, delay=SECOND)


async def play(run: ProcessRun) -> None:
    """Go through all of it."""
    await leave_an_earlier_crash(run)
    await run.ask("start")
    await leave_things_open(run)
    await run_graphs(run)
    await report_hand_offs(run)
    await cancel(run)
    await complete_in_spite_of_a_cancel(run)
    await let_expire(run)
    await set_the_clock_back(run)
    await fold(run)
    await reopen(run)
    await remove(run)
    await interrupt(run)


async def leave_an_earlier_crash(run: ProcessRun) -> None:
    """Have running tasks to recover, of all kinds, with dependents that fall or are released by it."""
    await run.enqueue_all([Job("lost", waits=Until.THE_END), Job("lost too", waits=Until.THE_END)])
    await run.enqueue(Job("kept", waits=Until.THE_END), retry_policy=TWICE)
    await run.enqueue(Rerun("rerun", waits=Until.THE_END))
    await run.enqueue(Once("only once", waits=Until.THE_END), retry_policy=TWICE)
    await run.enqueue(Job("unwanted", waits=Until.THE_END), retry_policy=TWICE)
    await run.enqueue(Rerun("unwanted rerun", waits=Until.THE_END))
    await run.enqueue_graph(
        node("after lost", "lost"),
        node("failed with lost", "after lost", on_dependency_failure=FAIL),
        node("in spite of lost", "lost", "lost too", "failed with lost", on_dependency_failure=RUN),
        node("after rerun", "rerun", "kept"),
    )
    run.renew(slots=7)
    await run.ask("start")
    await run.begun("lost", "lost too", "kept", "rerun", "only once", "unwanted", "unwanted rerun")
    await run.ask("cancel", "unwanted", force=False)
    await run.ask("cancel", "unwanted rerun", force=False)
    await run.crash()
    run.renew()


async def leave_things_open(run: ProcessRun) -> None:
    """Leave a hand-off, a task for later with dependents, and a running one, which stay so for most of the time."""
    await run.enqueue(Job("handed off", hands_off=True))
    await run.enqueue_graph(
        node("soon"),
        node("later", delay=3 * HOUR),
        node("after later", "soon", "later"),
        node("after both", "later", "handed off", on_dependency_failure=RUN),
    )
    await run.pass_time()
    await run.enqueue(Job("running", waits=Until.THE_END), retry_policy=THRICE, priority=1)
    await run.begun("running")


async def run_graphs(run: ProcessRun) -> None:
    """Run a diamond that succeeds at the second try, a tangle with all policies in which a job fails, and a chain."""
    await run.enqueue_graph(
        (Job("top", fails=1), {"retry_policy": TWICE}),
        node("left", "top"),
        (Chore("right"), {"depends_on": ["top"]}),
        node("bottom", "left", "right", on_dependency_failure=FAIL),
    )
    await run.enqueue_graph(
        node("a"),
        (Job("b", fails=ALWAYS), {"depends_on": ["a"], "retry_policy": TWICE}),
        node("c", "a"),
        node("d", "b", "c"),
        node("e", "b", on_dependency_failure=FAIL),
        node("f", "d", "e", "c", on_dependency_failure=RUN),
        node("g", "f", "d"),
        node("h", "f", "top"),
    )
    await run.enqueue_chain([Job("one"), Chore("two"), Job("three")], priority=-1)
    await run.ended("three", "g", "h", "bottom")


async def report_hand_offs(run: ProcessRun) -> None:
    """Report outside work that is done, and work that has failed, once with another attempt and once without."""
    for name, policy in (("done", TWICE), ("undone", TWICE), ("given up", RetryPolicy.none())):
        await run.enqueue(Job(name, hands_off=True), retry_policy=policy)
        await run.enqueue(Job(f"after {name}"), depends_on=[name])
        await run.begun(name)
    await run.ask("complete_hand_off", "done", reference=f"{run.ids['done']}:1", result="reported")
    await run.ask("fail_hand_off", "undone", error="rain", reference=f"{run.ids['undone']}:1")
    await run.ask("fail_hand_off", "given up", error="rain", reference=f"{run.ids['given up']}:1")
    await run.begun("undone")


async def cancel(run: ProcessRun) -> None:
    """Cancel tasks in every state, and a group."""
    await run.enqueue(Job("pending"), delay=HOUR, group="members")
    await run.enqueue_chain([Job("unwanted 1"), Job("unwanted 2"), Job("unwanted 3")], delay=HOUR)
    await run.enqueue(Job("member"), delay=HOUR, group="members")
    await run.enqueue(Job("outside"), depends_on=["member", "pending"], on_dependency_failure=FAIL)
    await run.enqueue(Job("waiting member"), depends_on=["handed off"], group="members")
    await run.enqueue(Job("obeys", waits=Until.ASKED, fails=ALWAYS), retry_policy=TWICE, priority=2)
    await run.enqueue(Job("gives up", waits=Until.ASKED), priority=2)
    await run.begun("obeys", "gives up")
    await run.ask("cancel", "unwanted 2")
    await run.ask("cancel", "unwanted 1")
    await run.ask("cancel", "obeys", force=False)
    await run.ask("cancel", "gives up", force=False)
    await run.ask("cancel", "undone")
    await run.ask("cancel_group", group="members")
    await run.ended("obeys", "gives up")


async def complete_in_spite_of_a_cancel(run: ProcessRun) -> None:
    """Have a cancelled handler return without having looked, which ends its dependent all the same."""
    await run.enqueue_chain([Once("insists", waits=Until.TOLD), Job("after it")])
    await run.begun("insists")
    await run.ask("cancel", "insists")
    run.handlers.may_return.set()
    await run.ended("after it")


async def let_expire(run: ProcessRun) -> None:
    """Let the time of a pending and of a waiting task run out, and with them that of a join."""
    await run.enqueue(Job("too late"), delay=HOUR, expires_in=SECOND)
    await run.enqueue(Job("waits too long"), depends_on=["later"], expires_in=SECOND)
    await run.enqueue(Job("after late ones"), depends_on=["too late", "waits too long"])
    await run.enqueue(Job("in time"), delay=SECOND, expires_in=HOUR)
    run.clock.advance(SECOND)
    await run.ended("in time", "after late ones")


async def set_the_clock_back(run: ProcessRun) -> None:
    """Have two tasks become due while one slot is free, and the second not be due any more when it is free again."""
    await run.enqueue(Job("occupant", waits=Until.ASKED))
    await run.begun("occupant")
    await run.enqueue_all([Job("due", waits=Until.ASKED), Job("due too")], delay=HOUR)
    run.clock.advance(HOUR)
    await run.begun("due")
    run.clock.set(run.clock.now() - HOUR / 2)
    await run.ask("cancel", "due")
    await run.ask("cancel", "occupant")
    await run.ended("due", "occupant")
    run.clock.advance(HOUR)
    await run.ended("due too")


async def fold(run: ProcessRun) -> None:
    """Enqueue with keys that are held, alone and within a graph, and with one that is free again."""
    await run.enqueue(Job("holder"), deduplication_key="k", delay=2 * SECOND, expires_in=SECOND)
    # The holder would expire, unless it gets the limit of this call.
    await run.enqueue(Job("folded"), deduplication_key="k")
    await run.enqueue(Chore("other function"), deduplication_key="k")
    await run.enqueue_graph(
        (Job("folded node"), {"deduplication_key": "k"}),
        node("after folded", "folded node"),
        (Job("other holder"), {"deduplication_key": "l", "depends_on": ["after folded"]}),
        (Job("folded inside"), {"deduplication_key": "l"}),
        node("after all", "folded inside", "folded node"),
    )
    run.clock.advance(2 * SECOND)
    await run.ended("after all", "other function")
    await run.enqueue(Job("next holder"), deduplication_key="k")


async def reopen(run: ProcessRun) -> None:
    """Retry by hand what has failed, with all that fell because of it, and one that must not be."""
    await run.enqueue_chain([Job("once", fails=1), Job("then"), Job("at last")])
    await run.enqueue(Job("with both"), depends_on=["then", "once"], on_dependency_failure=FAIL)
    await run.ended("at last", "with both")
    await run.ask("retry", "then")
    await run.ask("retry", "once", retry_policy=TWICE)
    await run.ended("at last", "with both")


async def remove(run: ProcessRun) -> None:
    """Delete one task, and purge what nobody needs; some is needed."""
    await run.ask("delete", "b")
    await run.ask("delete", "handed off")
    await run.ask("purge")
    await run.ask("purge", statuses={TaskStatus.CANCELLED})


async def interrupt(run: ProcessRun) -> None:
    """Stop without patience, and start again; what was put back goes on."""
    await run.enqueue_all([Job("put back", waits=Until.THE_END), Job("put back too", waits=Until.THE_END)])
    await run.begun("put back", "put back too")
    await run.ask("stop", grace=timedelta(0))
    await run.ask("start")
    await run.begun("put back", "running")
    await run.ask(
        "complete_hand_off", "handed off", reference=f"{run.ids['handed off']}:1", result="reported"
    )


def node(name: str, *needs: str, **options: Any) -> tuple[Job, dict[str, Any]]:
    """Return a job that succeeds, for a graph."""
    return Job(name), {"depends_on": needs, **options}
