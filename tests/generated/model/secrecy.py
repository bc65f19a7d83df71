"""The keys of one side, and what its storage may show of the secret."""

import json

from durable_queue import Capability, QueueStorage, TaskStatus
from durable_queue.encryption import Keys, new_key
from tests.generated.model.plans import SECRET

WHEN = ("from the start", "later", "never")
"""When a side is encrypted."""


class Secrecy:
    """Its methods take the raw storage, beneath the queue's encryption.

    Attributes:
        keys: what the next program gets.
        is_wanted: whether the side is encrypted, or may become so.
    """

    def __init__(self, when: str) -> None:
        self.is_wanted = when != "never"
        self._keys = [new_key()] if when == "from the start" else []
        self._from_before: set[str] = set()
        self._dropped_ids: list[str] = []

    @property
    def keys(self) -> Keys | None:
        return Keys(self._keys) if self._keys else None

    @property
    def has_plain_records(self) -> bool:
        """Whether it was encrypted over some, and has had no rotation since."""
        return bool(self._from_before)

    async def add_key(self, storage: QueueStorage) -> None:
        """Put a new key first; with the very first, what is stored may stay plain as long as it does not change."""
        if not self._keys:
            self._from_before = await _stored(storage)
        self._keys.insert(0, new_key())

    def drop_older_keys(self) -> None:
        """Keep only the newest; from now on nothing may be plain, or name another."""
        self._dropped_ids += self.keys.ids[1:]
        del self._keys[1:]
        self._from_before.clear()

    async def note_keyless_writes(self, storage: QueueStorage) -> None:
        """A program without a key leaves plain what was plain."""
        if self.has_plain_records:
            self._from_before = await _stored(storage)

    async def refuses_keyless_copy(self, storage: QueueStorage, task_id: str) -> bool:
        """S27.4: whether the storage knows of a key, and a program without one would copy a task's plain contents."""
        if not self._keys or Capability.ENCRYPTION not in storage.capabilities:
            return False
        # No clause says which write first encrypts a plain record from before.
        task = await storage.get(task_id)
        return task is not None and not task.is_encrypted

    async def count_outdated(self, storage: QueueStorage) -> int:
        """Return how many tasks are plain or have an older key."""
        older = self.keys.ids[1:]
        return sum(
            not task.is_encrypted or any(key_id in json.dumps(task.to_json()) for key_id in older)
            for task in await storage.get_all()
        )

    async def check(self, storage: QueueStorage) -> None:
        """S27.3, S27.7."""
        if self._keys:
            for text in await _stored(storage) - self._from_before:
                for mark in (SECRET, *self._dropped_ids):
                    assert mark not in text, f"the storage shows {mark} in {text}"


async def _stored(storage: QueueStorage) -> set[str]:
    """Return each record and each step as a text."""
    tasks = await storage.get_all()
    return {json.dumps(task.to_json()) for task in tasks} | {
        f"step {name} of {task.id}: {await storage.get_step(task, name)}"
        for task in tasks
        if storage.has_steps and task.started_at is not None and task.status is not TaskStatus.COMPLETED
        for name in await storage.get_step_names(task)
    }
