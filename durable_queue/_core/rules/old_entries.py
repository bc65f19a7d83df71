"""Walks through the entries of the cache, and deletes the old ones for a purge (S29.8).

An entry of `cache_by` records that an effect has happened, so an ordinary purge has to keep it. Only the text of an
entry tells its kind. The text of an encrypted entry has a readable mark for that, because a purge needs no key.
"""

from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from durable_queue._core.storage.capabilities import CacheEntry
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.util.envelope import key_id_of

Position = tuple[datetime, str]
"""The `stored_at` and the name of an entry."""

BEFORE_ALL: Position = datetime.min.replace(tzinfo=UTC), ""

NEVER_OLD = datetime(9000, 1, 1, tzinfo=UTC)
"""The `stored_at` of an entry that no purge deletes."""

_LAST_OLD = NEVER_OLD - timedelta(days=1)

LASTS = "lasts"
"""The readable member of an encrypted entry that says whether an ordinary purge keeps it."""

BATCH, BATCH_CHARACTERS = 1000, 32 * 2**20


class Batch(NamedTuple):
    """Some entries as they are stored.

    Attributes:
        entries: by name; None for one that cannot be read.
        last: where the next batch begins.
    """

    entries: dict[str, CacheEntry | None]
    last: Position


def lasts(text: str) -> bool:
    """Whether an ordinary purge keeps the entry with this text."""
    if key_id_of(text) is None:
        return text.startswith('[{"digest":"cache_by"')
    # Releases up to 0.9.0 have stored no mark, so such an entry may be of `cache_by`.
    return not text.endswith(f',"{LASTS}":false}}')


async def next_batch(storage: QueueStorage, after: Position, not_after: datetime = NEVER_OLD) -> Batch | None:
    """Return the next entries that were stored by an instant; None at the end, or if the storage cannot list them."""
    names, size = [], 0
    for stored_at, name, length in await storage.list_entries(after, BATCH) or ():
        if stored_at > not_after or size >= BATCH_CHARACTERS:
            break
        names.append(name)
        size += length
        after = stored_at, name
    return Batch(dict.fromkeys(names) | await storage.get_entries(names), after) if names else None


async def purge(
    storage: QueueStorage, not_after: datetime, after: Position, *, with_lasting: bool
) -> Position | None:
    """Delete a batch of the entries that were stored by an instant; return where to go on, or None at the end."""
    not_after = min(not_after, _LAST_OLD)
    if with_lasting:
        return after if await storage.purge_entries(not_after, BATCH) == BATCH else None
    if (batch := await next_batch(storage, after, not_after)) is None:
        return None
    if names := [name for name, entry in batch.entries.items() if entry is None or not lasts(entry.text)]:
        await storage.delete_entries(names)
    return batch.last
