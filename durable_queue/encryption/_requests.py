"""The encrypted parts of a request: its arguments, and the value of its answer."""

import json
from contextlib import suppress
from typing import Any

import attrs

from durable_queue._core.errors import DecryptionError
from durable_queue._core.storage.capabilities import Request
from durable_queue._core.util.envelope import key_id_in
from durable_queue.encryption._cipher import Cipher, Place


@attrs.frozen
class RequestCipher:
    """Turns the JSON values of one request into encrypted ones, and back."""

    cipher: Cipher
    request_id: str

    def encrypt(self, value: object, field: str) -> Any:
        """Return the value that stands for the "arguments" or the "answer"."""
        return json.loads(self.cipher.encrypt(json.dumps(value), Place(field, self.request_id)))

    def decrypt(self, stored: object, field: str) -> Any:
        """Return the value that `encrypt` was given."""
        try:
            return json.loads(self.cipher.decrypt(_compact(stored), Place(field, self.request_id)))
        except DecryptionError as error:
            raise DecryptionError(f"a request does not decrypt: {error}") from None


def rewritten_body(cipher: Cipher, request: Request, *, is_query: bool) -> str:
    """Return the body of a request that has contents, rewritten so that no plain text or older key remains."""
    own = RequestCipher(cipher, request.id)
    # Nobody can read a damaged body, and it must not hold up a rotation.
    with suppress(DecryptionError, LookupError, TypeError, ValueError):
        body = json.loads(request.body)
        stored, field = (body["value"], "answer") if request.is_answered else (body, "arguments")
        if key_id_in(stored) is not None:
            text = cipher.rewritten(_compact(stored), Place(field, request.id))
            return json.dumps({"value": json.loads(text)} if request.is_answered else json.loads(text))
        if request.is_answered:
            # Its caller has no key: it was killed before the store was encrypted, or is content without an answer.
            return "{}"
        if not is_query:
            return json.dumps(own.encrypt(stored, field))
    return request.body


def _compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))
