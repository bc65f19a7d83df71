"""The keys of a queue as its engine sees them; see `Encryption` there."""

from os import urandom

from durable_queue._core.model.tasks import StoredTask, effect_key
from durable_queue._core.storage.capabilities import Request
from durable_queue._core.storage.interface import QueueStorage
from durable_queue.encryption._cipher import MarkerCipher
from durable_queue.encryption._keys import cipher_of
from durable_queue.encryption._records import without_contents
from durable_queue.encryption._requests import RequestCipher, rewritten_body
from durable_queue.encryption._rotation import Rotation
from durable_queue.encryption._storage import EncryptedStorage


class QueueEncryption:
    """The encrypting storage, and the ciphers for the writes that do not go through it."""

    def __init__(self, storage: QueueStorage, keys: object) -> None:
        self.storage = EncryptedStorage(storage, cipher_of(keys))
        self.agree = self.storage.agree
        self.check_can_consume = self.storage.check_can_consume
        self.error_of = self.storage.error_of
        self.encrypted_step = self.storage.encrypted_step

    @property
    def key_ids(self) -> list[str]:
        return self.storage.cipher.key_ids

    def marker_cipher(self, task: StoredTask) -> MarkerCipher:
        return self.storage.cipher.for_marker(task.type, effect_key(task))

    async def cipher_for_request(self, *, is_query: bool) -> RequestCipher | None:
        cipher = await self.storage.cipher_for_queries() if is_query else self.storage.cipher
        return None if cipher is None else RequestCipher(cipher, urandom(16).hex())

    def cipher_for_answer(self, request: Request, key_id: str) -> RequestCipher:
        # Answer with the key that the caller has used, because the caller may lack the newest key.
        return RequestCipher(self.storage.cipher.using(key_id), request.id)

    def rewritten_body(self, request: Request, *, is_query: bool) -> str:
        return rewritten_body(self.storage.cipher, request, is_query=is_query)

    @staticmethod
    def without_contents(task: StoredTask) -> StoredTask:
        return without_contents(task)

    def rotation(self, key_id: str) -> Rotation:
        return Rotation(self.storage, key_id)
