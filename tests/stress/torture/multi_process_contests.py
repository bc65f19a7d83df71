"""The part of `multi_process` in which all processes make their calls at the same moments, on the same keys and tasks.

The answers are not known in advance. But every committed state obeys `INVARIANTS`, and each change has one caller who
is told that it has made it.
"""

import asyncio
import time
from collections import Counter
from datetime import timedelta

from durable_queue import DependencyFailurePolicy, DurableQueueError, TaskNotFoundError, TaskStateError

BEGIN_EVERY, CALL_EVERY = 0.25, 0.4
"""Seconds on the monotonic clock, which all processes share."""

DAY = timedelta(days=1)

INVARIANTS = """
SELECT count(*) || ' active tasks had the key ' || deduplication_key FROM tasks
WHERE status < 4 AND type != 'note' AND deduplication_key IS NOT NULL GROUP BY deduplication_key HAVING count(*) > 1
UNION ALL
SELECT 'the waiting task ' || task.id || ' had lost a dependency'
FROM edges JOIN tasks AS task ON task."row" = edges.task
WHERE task.status = 1 AND NOT EXISTS (SELECT 1 FROM tasks WHERE id = edges.dependency_id)
"""

TURNS = (["enqueue"], ["hold"], ["cancel"], ["retry", "enqueue"], ["cancel"], ["delete", "depend"])
"""In each turn of a contest, each process makes one of these calls."""

COUNTED = ("hold", "retry", "delete")
"""The calls whose answer tells whether they have made a change."""

ONCE = ("hold", "delete")
"""Those of them that no call undoes."""


async def keep_contesting(member, job):
    """Take part in every contest until the member ends."""
    async with asyncio.TaskGroup() as group:
        while member.is_calling:
            number = int(time.monotonic() / BEGIN_EVERY) + 1
            await asyncio.sleep(number * BEGIN_EVERY - time.monotonic())
            group.create_task(_contest(member, job, number))
    member.journal.note("finished")


async def _contest(member, job, number):
    queue, key, task_id = member.queue, f"contest-{number}", None

    async def call(verb):
        nonlocal task_id
        if verb == "enqueue":
            task_id = await queue.enqueue(job, group=key, deduplication_key=key, replace=False, delay=DAY)
        elif verb == "depend":
            # The second dependency keeps it waiting.
            needs = [task_id, await queue.enqueue(job, deduplication_key="anchor", replace=False, delay=DAY)]
            await queue.enqueue(job, depends_on=needs, on_dependency_failure=DependencyFailurePolicy.RUN)
        elif await getattr(queue, verb)(task_id) == 0:
            return "refused"
        return "done"

    def violations():
        with member.connect() as database:
            return [text for (text,) in database.execute(INVARIANTS)]

    for turn, verbs in enumerate(TURNS):
        await asyncio.sleep(number * BEGIN_EVERY + turn * CALL_EVERY - time.monotonic())
        verb = member.chance.choice(verbs)
        member.journal.note("contest", key=key, verb=verb, outcome="begun")
        try:
            outcome = await call(verb)
        except TaskStateError, TaskNotFoundError:
            outcome = "refused"
        except DurableQueueError as error:
            member.journal.note("contest", key=key, verb=verb, outcome=member.outcome_of(error))
            return
        member.journal.note(
            "contest",
            key=key,
            verb=verb,
            outcome=outcome,
            task=task_id,
            seen=await asyncio.to_thread(violations),
        )


def check_contests(lines, changes):
    """Yield the findings from the journal lines of all contests, and the recorded changes by key."""
    yield from sorted({text for line in lines for text in line.get("seen", ())})
    calls = Counter((line["key"], line["verb"], line["outcome"]) for line in lines)
    for (key, verb, outcome), count in calls.items():
        if outcome not in ("begun", "done", "refused", "abandoned", "QueueClosedError", "QueueInUseError"):
            yield f"{key}: {verb} raised {outcome}"
        if outcome == "begun" and verb in COUNTED:
            # There is no lower bound: a trigger sees nothing of a cancel and a retry that share a write.
            most = count - calls[key, verb, "refused"] - calls[key, verb, "QueueInUseError"]
            if (made := changes[key].count(verb)) > most:
                yield f"{key}: {verb} took effect {made} times, but by its answers at most {most} times"
    winners = Counter((line["task"], line["verb"]) for line in lines if line["outcome"] == "done")
    for (task_id, verb), count in winners.items():
        if verb in ONCE and count > 1:
            yield f"{task_id}: {count} callers were told that their {verb} took effect"
