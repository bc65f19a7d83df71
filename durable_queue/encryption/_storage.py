"""The storage as a queue with keys sees it: all that it writes is encrypted, and all that it reads is plain.

Submissions, effect markers and requests do not go through this wrapper. The code that writes them has to encrypt them
itself, with `EncryptedStorage.cipher`.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, cast

import attrs

from durable_queue._core.errors import DecryptionError, EncryptionError
from durable_queue._core.model.tasks import TERMINAL_STATUSES, StoredTask, effect_key
from durable_queue._core.storage.capabilities import CacheEntry, Capability, SaveEntry
from durable_queue._core.storage.changes import Change, Save, Update
from durable_queue._core.storage.forwarding import ForwardingStorage
from durable_queue._core.storage.interface import QueueStorage
from durable_queue._core.storage.values import ReadyHead, StoredStep
from durable_queue._core.util.json_text import JsonText
from durable_queue.encryption import _agreement as agreement
from durable_queue.encryption import _records as records
from durable_queue.encryption._cipher import Cipher, decrypt_if_encrypted, step_place
from durable_queue.encryption._entries import Entries
from durable_queue.encryption._records import Pair

MIN_RECENT, MAX_RECENT, MAX_RECENT_TEXT = 4, 1024, 4 * 1024 * 1024
"""How many active records are kept in both forms, and how many characters of their payloads."""


class EncryptedStorage(ForwardingStorage):
    """Stands between a queue and its storage. A record that does not decrypt passes as it is, both ways.

    Attributes:
        cipher: has the key that was agreed on last.
        entries: those of the cache.
    """

    def __init__(self, inner: QueueStorage, cipher: Cipher) -> None:
        super().__init__(inner)
        self.cipher = cipher
        self.entries = Entries(inner)
        self._is_agreed = False
        self._recent = _Recent()

    @property
    def knows_keys(self) -> bool:
        """Whether the storage keeps which keys are in use."""
        return Capability.ENCRYPTION in self.capabilities

    async def agree(self, *, as_consumer: bool = False) -> None:
        """Choose the key for the next writes; EncryptionError if none will do."""
        if self.knows_keys:
            before = self.cipher
            self.cipher = await (
                agreement.agree_as_consumer(before, self.inner)
                if as_consumer
                else agreement.agree(before, self.inner, self._is_consumed)
            )
            if self.cipher is not before:
                self._recent = _Recent()
        self._is_agreed = True
        if as_consumer and Capability.CACHE in self.capabilities:
            await self.entries.prepare(self.cipher)

    async def check_can_consume(self) -> None:
        """Raise what `agree` would for a consumer, and write nothing."""
        if self.knows_keys:
            agreement.check_reads_all(self.cipher, await self.inner.get_keys_in_use())

    async def cipher_for_queries(self) -> Cipher | None:
        """Return a cipher whose key the consumer has, or None; it writes nothing."""
        if not self.knows_keys:
            return self.cipher
        keys = await self.inner.get_keys_in_use()
        return next((self.cipher.using(one) for one in self.cipher.key_ids if one in keys.current), None)

    async def _is_consumed(self) -> bool:
        if self.consumer_listener is not None:
            return True
        holder = None if self.consumer_mailbox is None else await self.consumer_mailbox.consumer()
        return holder is not None and not holder.is_borrowed

    # Writes

    async def acquire_consumer(self) -> None:
        # The last holder of the lock may have retired the key, and a storage checks only inserts.
        self._is_agreed = False
        self.entries.note_new_lock()
        await super().acquire_consumer()

    async def borrow_consumer(self) -> None:
        self._is_agreed = False
        self.entries.note_new_lock()
        await super().borrow_consumer()

    async def apply(self, changes: Sequence[Change]) -> None:
        # Not for a call that only changes the state of tasks that it cannot read.
        if not self._is_agreed and any(map(_is_plain_write, changes)):
            await self.agree()
        try:
            await super().apply(await self._encrypted(changes))
        except EncryptionError:
            refused = self.cipher
            await self.agree()
            if self.cipher is refused:
                raise
            await super().apply(await self._encrypted(changes))

    async def save(self, task: StoredTask) -> None:
        await self.apply([Save(task)])

    async def update(self, task: StoredTask) -> None:
        await self.apply([Update(task)])

    async def save_steps(self, steps: Sequence[StoredStep]) -> None:
        await super().save_steps([self.encrypted_step(step) for step in steps])

    def encrypted_step(self, step: StoredStep) -> StoredStep:
        """Return the stored form of a step."""
        text = self.cipher.encrypt(step.result_text, step_place(step.task_id, step.name))
        return attrs.evolve(step, result_text=text)

    async def _encrypted(self, changes: Sequence[Change]) -> list[Change]:
        return [
            await self.entries.change_for(self.cipher, change.entry)
            if isinstance(change, SaveEntry)
            else self._encrypted_change(change)
            for change in changes
        ]

    def _encrypted_change(self, change: Change) -> Change:
        if not isinstance(change, (Save, Update)) or (task := change.task).is_encrypted:
            return change
        stored = records.encrypt(self.cipher, task, self._recent.take(task.id))
        if task.status not in TERMINAL_STATUSES:
            self._recent.put(Pair(task, stored))
        return type(change)(stored, preconditions=change.preconditions)

    # Reads

    async def forward[**P, T](
        self,
        name: str,  # noqa: ARG002 - what a call returns says all
        method: Callable[P, Awaitable[T]],
        /,
        *args: P.args,
        **options: P.kwargs,
    ) -> T:
        if isinstance(after := options.get("after"), StoredTask):
            options["after"] = records.without_contents(after)
        answer: Any = await method(*args, **options)
        if isinstance(answer, ReadyHead):
            answer = attrs.evolve(answer, tasks=[self._plain(task) for task in answer.tasks])
        elif isinstance(answer, list | tuple):
            answer = [self._plain(one) for one in answer]
        elif isinstance(answer, Mapping):
            answer = {key: self._plain(one) for key, one in answer.items()}
        return cast(T, self._plain(answer))

    async def get_markers(self, tasks: Collection[StoredTask]) -> dict[str, JsonText | None]:
        found = await super().get_markers([records.without_contents(task) for task in tasks])
        for task in tasks:
            if (text := found.get(task.id)) is not None:
                found[task.id] = self.cipher.for_marker(task.type, effect_key(task)).decrypt(text, task.id)
        return found

    async def get_step_names(self, task: StoredTask) -> list[str]:
        return await super().get_step_names(records.without_contents(task))

    async def get_step(self, task: StoredTask, name: str) -> JsonText | None:
        text = await super().get_step(records.without_contents(task), name)
        return text and decrypt_if_encrypted(self.cipher, text, step_place(task.id, name), task.id)

    async def get_entries(self, names: Collection[str]) -> dict[str, CacheEntry]:
        return await self.entries.get(self.cipher, names)

    def error_of(self, task: StoredTask) -> DecryptionError | None:
        """Return why a record does not decrypt."""
        try:
            records.decrypt(self.cipher, task)
        except DecryptionError as error:
            return error.with_traceback(None)
        return None

    def _plain[T](self, stored: T) -> T | StoredTask:
        """Return the plain form of a record, and any other value as it is."""
        if not isinstance(stored, StoredTask):
            return stored
        if not stored.is_encrypted:
            mended = records.with_mark(self.cipher, stored)
            return self._plain(mended) if mended.is_encrypted else stored
        try:
            task = records.decrypt(self.cipher, stored)
        except DecryptionError:
            return stored
        if task.status not in TERMINAL_STATUSES and records.has_only_key(stored, self.cipher.key_id):
            self._recent.put(Pair(task, stored))
        return task


def _is_plain_write(change: Change) -> bool:
    if isinstance(change, SaveEntry):
        return True
    return isinstance(change, (Save, Update)) and not change.task.is_encrypted


class _Recent:
    """The active records that were read or written last, all with the cipher's key.

    With a fresh nonce for each write, a claim would write the payload again, and a repeated `Save` would not be equal.
    """

    def __init__(self) -> None:
        self._pairs: OrderedDict[str, Pair] = OrderedDict()
        self._text = 0

    def take(self, task_id: str) -> Pair | None:
        pair = self._pairs.pop(task_id, None)
        if pair is not None:
            self._text -= len(pair.plain.payload_text)
        return pair

    def put(self, pair: Pair) -> None:
        pairs, task_id = self._pairs, pair.plain.id
        if task_id in pairs:
            self.take(task_id)
        pairs[task_id] = pair
        self._text += len(pair.plain.payload_text)
        while len(pairs) > MAX_RECENT or (self._text > MAX_RECENT_TEXT and len(pairs) > MIN_RECENT):
            self.take(next(iter(pairs)))
