"""The keys that an application gives to its queue."""

import base64
import os
from collections.abc import Iterable

from durable_queue._core.util.key_text import KEY_BYTES, read_keys
from durable_queue.encryption._cipher import Cipher

_WHICH_KEYS = (
    "give the keys of the queue, newest first; if it is not encrypted yet, durable_queue.encryption.new_key() "
    "makes one"
)


def new_key() -> str:
    """Return a random key of 256 bits, as 44 characters of URL-safe base64. Without it the tasks cannot be read."""
    return base64.urlsafe_b64encode(os.urandom(KEY_BYTES)).decode()


class Keys:
    """The keys of a queue. The first encrypts; the others decrypt what `DurableQueue.reencrypt` has not reached.

    Args:
        keys: newest first, each from `new_key`, or 32 random bytes. An item may also be the value of
            ``DURABLE_QUEUE_KEY`` or the content of a key file, with several keys; it is read as the commands read it.

    Raises:
        TypeError: it is not a list of strings or bytes.
        ValueError: it or its first item is empty, or one of them is no key; the message does not repeat it.
    """

    def __init__(self, keys: Iterable[str | bytes]) -> None:
        if isinstance(keys, str | bytes | set | frozenset) or not isinstance(keys, Iterable):
            raise TypeError(
                f"Keys takes a list of keys, newest first, not {type(keys).__name__}: Keys([key])"
            )
        secrets: list[bytes] = []
        for item in keys:
            number = len(secrets) + 1
            if not isinstance(item, str | bytes):
                raise TypeError(f"key {number} must be a string from new_key(), not {type(item).__name__}")
            secrets += read_keys(item, number)
            # Otherwise a variable that is not set would let an old key go on encrypting.
            if not secrets:
                raise ValueError(f"key 1 is empty; {_WHICH_KEYS}")
        if not secrets:
            raise ValueError(f"Keys needs at least one key; {_WHICH_KEYS}")
        self._cipher = Cipher.from_secrets(secrets)

    def __repr__(self) -> str:
        return f"<Keys {', '.join(self.ids)}>"

    @property
    def ids(self) -> list[str]:
        """What stored texts and messages call these keys, newest first; an id does not reveal its key."""
        return self._cipher.key_ids


def cipher_of(keys: object) -> Cipher:
    """Return the cipher behind the argument `encryption`, or raise TypeError."""
    if not isinstance(keys, Keys):
        raise TypeError(f"encryption must be Keys, not {type(keys).__name__}: write encryption=Keys([key])")
    return keys._cipher  # noqa: SLF001 - hidden from applications
