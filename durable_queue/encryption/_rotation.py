"""Carries out `reencrypt`, in batches that each hold the consumer lock (S27.7).

The old keys are first marked as retired, so that no new text is encrypted with them. Then the stored texts are
encrypted anew. Only then are the old keys removed from the keys in use. If a rotation is killed, the next one starts
from the beginning and finds less to do.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from durable_queue._core.errors import DecryptionError, EncryptionError
from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.rules.old_entries import BEFORE_ALL, Position
from durable_queue._core.storage.capabilities import Capability, Request
from durable_queue._core.storage.changes import Update
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.storage.keys import KeysInUse
from durable_queue._core.storage.ordering import order_key
from durable_queue._core.storage.values import StoredMarker, StoredStep
from durable_queue._core.util.envelope import key_id_of
from durable_queue.encryption import _records as records
from durable_queue.encryption._cipher import step_place
from durable_queue.encryption._storage import EncryptedStorage

BATCH, PAGE = 250, 25

BATCH_BYTES = 128 * 2**20
"""A batch ends after so much payload and result: a storage may limit the size of a write."""


class Rotation:
    """One batch of a rotation.

    Attributes:
        left: what this batch could not move to the new key, in words.
    """

    def __init__(self, storage: EncryptedStorage, key_id: str) -> None:
        self.left: list[str] = []
        self._storage, self._inner, self._key_id = storage, storage.inner, key_id
        self._has_cache = Capability.CACHE in storage.capabilities

    async def check(self, *, is_first: bool) -> None:
        """Make sure that only the new key is current; EncryptionError if that is not this program's to decide."""
        storage, key_id = self._storage, self._key_id
        if (newest := storage.cipher.key_ids[0]) != key_id:
            raise EncryptionError(
                f"the newest key of the consumer is {newest}, not {key_id}; "
                "restart it with the same keys as the program that calls reencrypt"
            )
        if is_first and self._has_cache and await self._inner.list_entries(BEFORE_ALL, 1) is None:
            raise EncryptionError(
                "this storage cannot list its cached results, so reencrypt could not keep them, and nothing was "
                "changed; give its adapter the methods list_entries and delete_entries of QueueStorage"
            )
        await storage.agree(as_consumer=True)
        while storage.knows_keys and (keys := await self._inner.get_keys_in_use()).current != {key_id}:
            if not is_first:
                raise EncryptionError(
                    "a program has put another key into use meanwhile; call reencrypt again"
                )
            others = (keys.current | keys.retired) - {key_id}
            await self._inner.set_keys_in_use(
                KeysInUse(frozenset({key_id}), others, keys.has_plain_results), keys
            )

    async def rewrite_entries(self, after: Position) -> Position | None:
        """Rewrite the next entries of the cache; return where to go on, or None at the end."""
        return await self._storage.entries.rewrite(self._storage.cipher, after) if self._has_cache else None

    async def rewrite_tasks(self, after: StoredTask | None) -> tuple[int, StoredTask | None]:
        """Return how many of the next tasks were rewritten, and the last of them; None at the end."""
        tasks = await _next_tasks(self._inner, after)
        self.left += map(str, await self._inner.take_unreadable())
        cipher, changes = self._storage.cipher, []
        for task in tasks:
            try:
                if not records.has_only_key(task, self._key_id):
                    stored = records.with_mark(cipher, task)
                    plain = records.decrypt(cipher, stored) if stored.is_encrypted else stored
                    changes.append(Update(records.encrypt(cipher, plain)))
            except DecryptionError as error:
                self.left.append(str(error))
            if not self._storage.knows_keys and await self._has_older_step(task):
                self.left.append(
                    f"this storage cannot rewrite the steps of task {task.id!r}, which has to complete"
                )
        # Write directly to the storage. After a failed write, a transaction would compare the decrypted records. A new
        # key does not change them, so the write would seem to have succeeded.
        if changes:
            await self._inner.apply(changes)
        return len(changes), tasks[-1] if tasks else None

    async def _has_older_step(self, task: StoredTask) -> bool:
        if task.started_at is None or not self._storage.has_steps:
            return False
        for name in await self._inner.get_step_names(task):
            if key_id_of(await self._inner.get_step(task, name) or "") != self._key_id:
                return True
        return False

    async def rewrite_results(self, after: str | None, body_of: Callable[[Request], str]) -> str | None:
        """Rewrite the next steps, markers and requests; return where to go on, or None at the end."""
        cipher = self._storage.cipher

        def rewrite(item: StoredStep | StoredMarker | Request) -> str:
            if isinstance(item, Request):
                return body_of(item)
            if isinstance(item, StoredStep):
                owner, own, place = f"task {item.task_id!r}", cipher, step_place(item.task_id, item.name)
            else:
                own, place = cipher.for_marker(item.task_type, item.idempotency_key)
                owner = f"a marker of type {item.task_type!r}, which `purge` of the effects class deletes,"
            try:
                return own.rewritten(item.result_text, place)
            except DecryptionError as error:
                self.left.append(f"{owner} does not decrypt: {error}")
                return item.result_text

        if self._storage.knows_keys:
            return await self._inner.rewrite_results(rewrite, after)
        if self._storage.has_markers:
            self.left.append("this storage needs Capability.ENCRYPTION to rewrite the results of its markers")
        return None

    async def finish(self) -> None:
        """Forget the retired keys."""
        only = KeysInUse(frozenset({self._key_id}))
        while self._storage.knows_keys and (keys := await self._inner.get_keys_in_use()) != only:
            await self.check(is_first=False)
            if keys.current == only.current:
                await self._inner.set_keys_in_use(only, keys)
        await self._storage.agree(as_consumer=True)


async def _next_tasks(storage: QueueStorage, after: StoredTask | None) -> list[StoredTask]:
    """Return a batch in order, of all statuses: between two batches a task may change its status, but not its place."""
    tasks: list[StoredTask] = []
    size = 0
    # Short pages, because what is left of them is read again for the next batch.
    read = partial(storage.get_by_status, limit=PAGE)
    pages = {status: deque(page) for status in TaskStatus if (page := await read(status, after=after))}
    while pages and len(tasks) < BATCH and size < BATCH_BYTES:
        status = min(pages, key=lambda one: order_key(pages[one][0]))
        tasks.append(task := pages[status].popleft())
        size += len(task.payload_text) + len(task.result_text or "")
        if not pages[status]:
            pages[status].extend(await read(status, after=task))
        if not pages[status]:
            del pages[status]
    return tasks
