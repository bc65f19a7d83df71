"""A second scenario for the kills at each write: a program that changes its mind about work that waits.

It is apart from `scenario` because the cost of a sweep grows with the square of its length.
"""

from durable_queue import RetryPolicy
from tests.stress.torture.jobs import TREE, Job, Rerun, Until, piece
from tests.stress.torture.process_run import HOUR, SECOND, ProcessRun, finish

MINUTE = 60 * SECOND


async def play_changes(run: ProcessRun) -> None:
    """Go through all of it."""
    await run.ask("start")
    await edit_by_request(run)
    await edit(run)
    await move_a_tree(run)
    await run_a_schedule_now(run)


async def finish_changes(run: ProcessRun) -> None:
    """Edit under a temporary lock, which a request of the killed process must not undo; then end everything."""
    await run.replace(Rerun(f"mail of {run.clock.now()}"), "mail", delay=SECOND)
    await run.ask("start")
    await run.pass_time(HOUR)
    await run.call("unschedule", "hourly")
    await finish(run)


async def edit_by_request(run: ProcessRun) -> None:
    """Replace and cancel through the mailbox, so that a kill leaves each request posted, taken or answered."""
    await run.replace(Rerun("mail 1"), "mail", delay=HOUR)
    async with run.as_guest():
        await run.replace(Rerun("mail 2"), "mail", delay=HOUR)
        await run.ask("cancel", "mail 2")


async def edit(run: ProcessRun) -> None:
    """Replace a task that waits, then store a call behind it once a stop has put it back, and replace that."""
    await run.replace(Rerun("note 1"), "note", delay=MINUTE)
    run.clock.advance(MINUTE / 2)
    twice = RetryPolicy.fixed(max_attempts=2, delay=SECOND)
    started = Rerun("note 2", fails=1, waits=Until.THE_END)
    await run.replace(started, "note", delay=MINUTE, max_delay=MINUTE, retry_policy=twice)
    run.clock.advance(MINUTE / 2)
    await run.begun("note 2")
    await run.ask("stop", grace=0)
    await run.replace(Rerun("note 3"), "note")
    await run.replace(Rerun("note 4"), "note", priority=1)
    await run.ask("start")
    await run.ended("note 4")


async def move_a_tree(run: ProcessRun) -> None:
    """Move a task with inputs back and forth; change its priority while it waits, runs and has children."""
    inputs = [piece.bind(f"input {number}").output for number in (1, 2)]
    root = run.handlers.whole.bind("root", inputs)
    run.ids["root"] = await run.queue.enqueue(root, group=TREE, delay=MINUTE)
    await run.ask("reschedule", "root", delay=HOUR, priority=1)
    await run.pass_time(2 * MINUTE)
    await run.ask("reschedule", "root", delay=0)
    await run.begun("root")
    await run.ask("reschedule", "root", priority=2)
    run.handlers.may_return.set()
    await run.pass_time()
    await run.ask("reschedule", "root", priority=3)


async def run_a_schedule_now(run: ProcessRun) -> None:
    """Ask for an extra run through the mailbox, where a crash could have the request carried out twice."""
    await run.call("schedule", "hourly", Job("hourly"), every=HOUR)
    (run.ids["hourly"],) = [task.id for task in await run.queue.get_tasks() if task.schedule is not None]
    run.clock.advance(MINUTE)
    async with run.as_guest():
        await run.ask("reschedule", "hourly", delay=0)
    await run.begun("hourly")
