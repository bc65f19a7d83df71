"""What the engine asks about keys, whether or not its queue has any."""

from __future__ import annotations

from typing import TYPE_CHECKING

from durable_queue.errors import DecryptionError
from durable_queue.storage import QueueStorage, StoredStep
from durable_queue.storage._boundary import StorageBoundary
from durable_queue.tasks import StoredTask, effect_key

if TYPE_CHECKING:
    from durable_queue.encryption import Keys
    from durable_queue.encryption._cipher import MarkerCipher
    from durable_queue.encryption._storage import EncryptedStorage


def encryption_layer(storage: QueueStorage, keys: Keys | None) -> EncryptedStorage | None:
    """Return the layer that a queue with these keys puts in front of its storage; None without keys."""
    if keys is None:
        return None
    from durable_queue.encryption import cipher_of  # noqa: PLC0415 - most programs have no keys
    from durable_queue.encryption._storage import EncryptedStorage  # noqa: PLC0415 - as below

    return EncryptedStorage(storage, cipher_of(keys))


class Encrypting:
    """The encryption of one queue.

    Args:
        storage: the application's storage, with the layer in front of it if there is one.
        layer: what encrypts and decrypts the records; None without keys.
    """

    def __init__(self, storage: StorageBoundary, layer: EncryptedStorage | None) -> None:
        self.layer = layer
        self._storage = storage

    async def agree(self, *, as_consumer: bool = False) -> None:
        """Choose the key for the next contents; EncryptionError if they would be plain among encrypted ones."""
        await (self._check_plain() if self.layer is None else self.layer.agree(as_consumer=as_consumer))

    async def check_can_consume(self) -> None:
        """Raise what `agree` would for a consumer, and write nothing."""
        await (self._check_plain() if self.layer is None else self.layer.check_can_consume())

    async def _check_plain(self) -> None:
        keys = await self._storage.get_keys_in_use()
        if keys.current:
            raise keys.refusal([])

    def error_of(self, task: StoredTask) -> DecryptionError:
        """Return why a record is still encrypted."""
        return (self.layer and self.layer.error_of(task)) or DecryptionError(
            f"task {task.id!r} is encrypted, and this program has no key", task.id
        )

    def marker_cipher(self, task: StoredTask) -> MarkerCipher | None:
        """Return what encrypts the result of a task's marker; None without keys."""
        return None if self.layer is None else self.layer.cipher.for_marker(task.type, effect_key(task))

    def stored_step(self, step: StoredStep) -> StoredStep:
        """Return a step as it is stored."""
        return step if self.layer is None else self.layer.encrypted_step(step)
