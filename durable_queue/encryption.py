"""Keys for ``DurableQueue(storage, encryption=Keys([...]))``. It needs the extra ``encryption``."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Iterable

try:
    import cryptography  # noqa: F401
except ImportError as error:
    raise ImportError(
        'encryption needs the package cryptography; in a clone of durable-queue, run: pip install ".[encryption]"'
    ) from error

from durable_queue._encryption.cipher import Cipher

__all__ = ["Keys", "new_key"]

_KEY_BYTES = 32
_KEY = re.compile(r"[A-Za-z0-9_+/-]{43}=?")


def new_key() -> str:
    """Return a random key of 256 bits, as 44 characters of URL-safe base64. Without it the tasks cannot be read."""
    return base64.urlsafe_b64encode(os.urandom(_KEY_BYTES)).decode()


class Keys:
    """The keys of a queue. The first encrypts; the others decrypt what `DurableQueue.reencrypt` has not reached.

    Args:
        keys: newest first, each from `new_key`, or 32 random bytes. Whitespace around one is ignored.

    Raises:
        TypeError: it is not a list of strings or bytes.
        ValueError: it is empty, or one of them is no key; the message does not repeat it.
    """

    def __init__(self, keys: Iterable[str | bytes]) -> None:
        if isinstance(keys, str | bytes | set | frozenset) or not isinstance(keys, Iterable):
            raise TypeError(
                f"Keys takes a list of keys, newest first, not {type(keys).__name__}: Keys([key])"
            )
        secrets = [_secret_of(key, number) for number, key in enumerate(keys, 1)]
        if not secrets:
            raise ValueError("Keys needs at least one key; durable_queue.encryption.new_key() makes one")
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


def _secret_of(key: object, number: int) -> bytes:
    if isinstance(key, bytes) and len(key) == _KEY_BYTES:
        return key
    if not isinstance(key, str | bytes):
        raise TypeError(f"key {number} must be a string from new_key(), not {type(key).__name__}")
    text = (key.decode("latin-1") if isinstance(key, bytes) else key).strip()
    if not _KEY.fullmatch(text):
        raise ValueError(
            f"key {number} is not 44 characters of base64; a password will not do, so make a key with "
            "durable_queue.encryption.new_key()"
        )
    return base64.urlsafe_b64decode(text.rstrip("=") + "=")
