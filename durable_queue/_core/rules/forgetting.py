"""Empties entries of the cache for `forget`. The caller names them, so the rule needs none of the functions."""

from collections.abc import Sequence

from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.storage.capabilities import CacheEntry

EMPTY = "[]"
"""The text of an entry whose results `forget` has removed. Unlike a deletion, it is part of a transaction."""


async def forget(tx: Transaction, names_by_call: Sequence[Sequence[str]]) -> int:
    """Empty the entries with these names, and return how many of the calls had a result."""
    wanted = {name for names in names_by_call for name in names}
    entries = {**await tx.storage.get_entries(wanted), **tx.unwritten_entries()}
    filled = {name for name in wanted if name in entries and entries[name].text != EMPTY}
    tx.put_entries([CacheEntry(name, EMPTY, tx.now) for name in sorted(filled)])
    return sum(not filled.isdisjoint(names) for names in names_by_call)
