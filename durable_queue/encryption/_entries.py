"""The entries of the cache in a store with keys (S29.10). What this module writes is a stored format.

Anyone could check a guess at the arguments of a call against the plain name of its entry. So an entry is stored under
a keyed digest of that name. A digest cannot be moved to another key, so the key of the names never changes. It is
random, and is kept in an entry of its own, the *ring*. Each text, also that of the ring, is bound to its stored name.
So `reencrypt` can give it another key without knowing the call.

The first holder of the consumer lock makes the ring, and then *adopts* the entries that were there before:

- A plain entry moves to its keyed name.
- An entry of a release up to 0.9.0 is named with the key that encrypted it, and its text is bound to the plain name,
  which is not stored. So it keeps its name, its text is encrypted a second time, and the ring keeps that key.

The ring then says that it is complete. Until then, reads also look for entries in these earlier forms, so a crash loses
nothing. Afterwards a plain entry counts as altered. On a storage that cannot list its entries, the ring stays open.
"""

import asyncio
import json
import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

from durable_queue._core.errors import DecryptionError, EncryptionError
from durable_queue._core.rules import old_entries
from durable_queue._core.rules.forgetting import EMPTY
from durable_queue._core.rules.old_entries import BEFORE_ALL, LASTS, NEVER_OLD, Batch, Position
from durable_queue._core.storage.capabilities import CacheEntry, SaveEntry
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.util.envelope import key_id_of
from durable_queue._core.util.key_text import KEY_BYTES
from durable_queue.encryption._agreement import check_reads_all
from durable_queue.encryption._cipher import Cipher, entry_place

RING = "keys of the names"
"""The name of the entry that has the ring."""

_LASTING = "lasting"


class _Ring(NamedTuple):
    """The keys that entries are named with.

    Attributes:
        keys: the lasting one, and then by id those of the adopted entries of earlier releases.
        is_complete: whether all entries have been adopted.
    """

    keys: Mapping[str, bytes]
    is_complete: bool

    def entry(self) -> CacheEntry:
        keys = {key_id: key.hex() for key_id, key in self.keys.items()}
        return CacheEntry(RING, json.dumps({"keys": keys, "is_complete": self.is_complete}), NEVER_OLD)


class Entries:
    """Reads and writes the entries of a storage. Each method takes the cipher that was agreed on last."""

    def __init__(self, storage: QueueStorage) -> None:
        self._storage = storage
        self._ring: _Ring | None = None
        self._preparing = asyncio.Lock()

    def note_new_lock(self) -> None:
        """Have the ring read again, because the last holder of the lock may have replaced it."""
        self._ring = None

    async def prepare(self, cipher: Cipher) -> _Ring:
        """Return the ring, after making it and adopting the entries if needed; only for the holder of the lock."""
        async with self._preparing:
            if self._ring is not None:
                return self._ring
            stored = await self._read_ring(cipher)
            ring = stored or _Ring({_LASTING: os.urandom(KEY_BYTES)}, is_complete=False)
            if not ring.is_complete and await self._storage.list_entries(BEFORE_ALL, 1) is not None:
                ring = await self._adopt_all(cipher, ring)
            elif len(ring.keys) > 1 and await self._is_empty():
                # No entry needs the keys of earlier releases any more.
                ring = _Ring({_LASTING: os.urandom(KEY_BYTES)}, is_complete=True)
            if ring != stored:
                await self._storage.apply([_sealed(cipher, ring.entry(), lasts=True)])
            self._ring = ring
            return ring

    async def get(self, cipher: Cipher, names: Collection[str]) -> dict[str, CacheEntry]:
        """Return the entries among these names that decrypt. It writes nothing."""
        if (ring := self._ring) is None:
            # An entry with a key that this program lacks would be taken for a miss.
            check_reads_all(cipher, await self._storage.get_keys_in_use())
            ring = await self._read_ring(cipher) or _Ring({}, is_complete=False)
        found = await self._get_encrypted(cipher, ring, names)
        if not ring.is_complete and (missing := [name for name in names if name not in found]):
            found |= await self._storage.get_entries(missing)
        return found

    async def change_for(self, cipher: Cipher, entry: CacheEntry) -> SaveEntry:
        """Return the change that stores an entry."""
        return _saved(cipher, await self.prepare(cipher), entry)

    async def rewrite(self, cipher: Cipher, after: Position) -> Position | None:
        """Give the next entries the key that encrypts; return where to go on, or None at the end."""
        ring = await self.prepare(cipher)
        if (batch := await old_entries.next_batch(self._storage, after)) is None:
            return None
        # An entry that no call can take is deleted, because it may have plain text or an older key.
        changes, useless = [], []
        for name, entry in batch.entries.items():
            if name == RING:
                changes.append(_sealed(cipher, ring.entry(), lasts=True))
            elif entry is None or (key_id := key_id_of(entry.text)) is None:
                useless.append(name)
            elif key_id != cipher.key_id and key_id in cipher.keys:
                try:
                    opened = entry._replace(text=cipher.decrypt(entry.text, entry_place(name)))
                except DecryptionError:
                    useless.append(name)
                else:
                    changes.append(_sealed(cipher, opened, lasts=old_entries.lasts(entry.text)))
        await self._write(changes, useless)
        return batch.last

    async def _read_ring(self, cipher: Cipher) -> _Ring | None:
        try:
            if (entry := (await self._storage.get_entries([RING])).get(RING)) is None:
                await self._check_no_ring_is_lost()
                return None
            fields = json.loads(cipher.decrypt(entry.text, entry_place(RING)))
        except DecryptionError as error:
            if await self._is_empty():
                return None
            raise EncryptionError(
                f"the cached results cannot be found, because the key of their names does not decrypt: {error}. "
                "Give the program the missing key, or restore a backup. If every cached call may run again, also those "
                "of cache_by, call purge(statuses=[], cache=True) before the start"
            ) from None
        keys = {key_id: bytes.fromhex(key) for key_id, key in fields["keys"].items()}
        return _Ring(keys, fields["is_complete"])

    async def _check_no_ring_is_lost(self) -> None:
        if first := await self._storage.list_entries(BEFORE_ALL, 1):
            # The ring is read again, because the holder of the lock may just have made it.
            found = await self._storage.get_entries([first[0][1], RING])
            if RING not in found and any(
                key_id_of(one.text) and not _is_of_0_9_0(one.text) for one in found.values()
            ):
                raise DecryptionError("it has been deleted")

    async def _is_empty(self) -> bool:
        listed = await self._storage.list_entries(BEFORE_ALL, 2)
        return listed is not None and all(name == RING for _, name, _ in listed)

    async def _get_encrypted(
        self, cipher: Cipher, ring: _Ring, names: Collection[str]
    ) -> dict[str, CacheEntry]:
        """Look under each key of the names. The first key wins, because new entries have the lasting one."""
        naming = Cipher({**ring.keys, **({} if ring.is_complete else cipher.keys)})
        by_digest = {
            one.digest(entry_place(name)): name for one in map(naming.using, naming.key_ids) for name in names
        }
        stored, found = await self._storage.get_entries(list(by_digest)), {}
        for digest, name in by_digest.items():
            if name in found or (entry := stored.get(digest)) is None:
                continue
            with suppress(DecryptionError):
                text = _opened(cipher, entry)
                if key_id_of(text) is not None:
                    text = naming.decrypt(text, entry_place(name))
                found[name] = CacheEntry(name, text, entry.stored_at)
        return found

    async def _adopt_all(self, cipher: Cipher, ring: _Ring) -> _Ring:
        """Return the complete ring. It begins anew after a crash, and then finds less to do."""
        check_reads_all(cipher, await self._storage.get_keys_in_use())
        after, earlier_ids = BEFORE_ALL, set()
        while batch := await old_entries.next_batch(self._storage, after):
            earlier_ids |= await self._adopt(cipher, ring, batch)
            after = batch.last
        earlier = {key_id: key for key_id, key in cipher.keys.items() if key_id in earlier_ids}
        return _Ring({**ring.keys, **earlier}, is_complete=True)

    async def _adopt(self, cipher: Cipher, ring: _Ring, batch: Batch) -> set[str | None]:
        """Return the ids of the keys that releases up to 0.9.0 have used for these entries."""
        changes, plain, earlier_ids = [], {}, set()
        for entry in filter(None, batch.entries.values()):
            if key_id_of(entry.text) is None:
                plain[entry.name] = entry
                continue
            with suppress(DecryptionError):
                earlier_ids.add(key_id_of(_opened(cipher, entry)))
                if _is_of_0_9_0(entry.text):
                    text = cipher.unchecked(entry.text)
                    changes.append(_sealed(cipher, entry, lasts=_lasts(ring, text)))
        # An encrypted entry is newer than the plain one of its call.
        newer = await self._get_encrypted(cipher, ring, plain)
        changes += [_saved(cipher, ring, entry) for name, entry in plain.items() if name not in newer]
        # The ring must be stored no later than the first entry that is named with its key.
        await self._write(changes and [_sealed(cipher, ring.entry(), lasts=True), *changes], plain)
        return earlier_ids

    async def _write(self, changes: list[SaveEntry], deleted: Collection[str]) -> None:
        if changes:
            await self._storage.apply(changes)
        if deleted:
            await self._storage.delete_entries(deleted)


def _saved(cipher: Cipher, ring: _Ring, entry: CacheEntry) -> SaveEntry:
    name = Cipher(ring.keys, _LASTING).digest(entry_place(entry.name))
    return _sealed(cipher, entry._replace(name=name), lasts=_lasts(ring, entry.text))


def _sealed(cipher: Cipher, entry: CacheEntry, *, lasts: bool) -> SaveEntry:
    return SaveEntry(entry._replace(text=cipher.encrypt(entry.text, entry_place(entry.name), {LASTS: lasts})))


def _opened(cipher: Cipher, entry: CacheEntry) -> str:
    """Undo `_sealed`. What a release up to 0.9.0 has stored is still encrypted afterwards."""
    return entry.text if _is_of_0_9_0(entry.text) else cipher.decrypt(entry.text, entry_place(entry.name))


def _is_of_0_9_0(stored: str) -> bool:
    # These have no readable member after the encrypted one.
    return key_id_of(stored) is not None and stored.endswith('"}')


def _lasts(ring: _Ring, text: str) -> bool:
    # The empty entry of `forget` may hide one under another name, which would count again without it.
    may_hide = len(ring.keys) > 1 or not ring.is_complete
    return old_entries.lasts(text) or (text == EMPTY and may_hide)
