"""Chooses the key that a program encrypts with (S27.4).

The programs that share a store may have different keys during a rotation. A program must choose a key that the
consumer has too, so the store lists the keys that are in use.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

import attrs

from durable_queue._core.errors import EncryptionError
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.storage.keys import KeysInUse
from durable_queue.encryption._cipher import Cipher


class KeyStore(Protocol):
    """A storage, or a transaction of the application, with `Capability.ENCRYPTION`."""

    async def get_keys_in_use(self) -> KeysInUse:
        """See `QueueStorage.get_keys_in_use`."""

    async def set_keys_in_use(self, keys: KeysInUse, expected: KeysInUse) -> bool:
        """See `QueueStorage.set_keys_in_use`."""


def check_reads_all(cipher: Cipher, keys: KeysInUse) -> None:
    """Raise EncryptionError unless a cipher has every key that is in use."""
    if not _reads_all(cipher, keys):
        raise keys.refusal(cipher.key_ids)


async def agree_as_consumer(cipher: Cipher, storage: QueueStorage) -> Cipher:
    """Put the newest key into use, and return its cipher; EncryptionError unless it can read every task."""
    newest = cipher.key_ids[0]
    while True:
        keys = await storage.get_keys_in_use()
        check_reads_all(cipher, keys)
        wanted = _with_key(keys, newest)
        if not (storage.has_steps or storage.has_markers):
            wanted = attrs.evolve(wanted, has_plain_results=False)
        if wanted == keys or await storage.set_keys_in_use(wanted, keys):
            return cipher.using(newest, accepts_plain=wanted.has_plain_results)


async def agree(cipher: Cipher, store: KeyStore, is_consumed: Callable[[], Awaitable[bool]]) -> Cipher:
    """Return the cipher of the newest key that the consumer is sure to have, or raise EncryptionError.

    A key comes into use only while nobody consumes. Until then a program with a new key goes on with an older one.
    """
    newest = cipher.key_ids[0]
    while True:
        keys = await store.get_keys_in_use()
        is_new = newest not in keys.current | keys.retired
        if is_new and _reads_all(cipher, keys) and not await is_consumed():
            if await store.set_keys_in_use(_with_key(keys, newest), keys):
                return cipher.using(newest)
        elif usable := [key_id for key_id in cipher.key_ids if key_id in keys.current]:
            return cipher.using(usable[0], accepts_plain=keys.has_plain_results)
        elif keys.current:
            raise keys.refusal(cipher.key_ids)
        else:
            raise EncryptionError(
                "the storage is not encrypted yet, and its consumer has no key, so nothing was stored; "
                "restart that program with encryption= first"
            )


def _reads_all(cipher: Cipher, keys: KeysInUse) -> bool:
    return (keys.current | keys.retired).issubset(cipher.key_ids)


def _with_key(keys: KeysInUse, key_id: str) -> KeysInUse:
    return KeysInUse(
        keys.current | {key_id}, keys.retired - {key_id}, keys.has_plain_results or not keys.current
    )
