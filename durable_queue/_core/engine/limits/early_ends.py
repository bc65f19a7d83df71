"""Which pause the retry or the new time of one task ends (S14.19)."""

from durable_queue._core.engine.limits.limiter import Limiter
from durable_queue._core.engine.limits.pauses import Owner, name_of_note
from durable_queue._core.rules.rescheduling import bring_retries_forward
from durable_queue._core.rules.transaction import Transaction


async def end_pause_for(limiter: Limiter, tx: Transaction, task_id: str) -> Owner | None:
    """Put the end of a task's pause into a transaction. Once that is stored, pass the answer to `Limiter.end_pause`."""
    await limiter.load_notes(tx.storage, only_pauses=True)
    if limiter.pauses is None or not (pauses := limiter.pauses.current()):
        return None
    owner = next((owner for owner, pause in pauses.items() if task_id in pause.asked_by), None)
    if owner is None:
        # A pause outlasts its tasks and a restart, so there has to be another way to end it once they are deleted.
        owner = limiter.pauses.owner_of(await tx.require(task_id))
        if owner not in pauses or await tx.get_many(list(pauses[owner].asked_by)):
            return None
    await bring_retries_forward(tx, list(pauses[owner].asked_by), pauses[owner].ends_at)
    if limiter.notes.is_used:
        tx.set_limit_notes({name_of_note(owner): None})
    return owner
