"""AES-256-GCM for single texts, each bound to its place. The places and their names are a stored format."""

from __future__ import annotations

import binascii
import hmac
import json
import os
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from durable_queue._core.errors import DecryptionError
from durable_queue._core.util.envelope import BEGINNING, KEY_ID_LENGTH, key_id_of
from durable_queue._core.util.json_text import JsonText

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

_NONCE_BYTES, _TAG_BYTES = 12, 16
_DATA_AT = len(BEGINNING) + KEY_ID_LENGTH + 1


class Place(NamedTuple):
    """Where a text belongs; it decrypts nowhere else."""

    field: str
    owner: str


def step_place(task_id: str, name: str) -> Place:
    """Return the place of the result of a step."""
    return Place("step", f"{task_id}\0{name}")


def entry_place(name: str) -> Place:
    """Return the place of an entry of the cache."""
    return Place("entry", name)


class Cipher:
    """Encrypts with one key, and decrypts with that or any other of its keys.

    Args:
        keys: by id, newest first.
        key_id: the one that encrypts; the newest by default.
        accepts_plain: see `KeysInUse.has_plain_results`.
    """

    def __init__(
        self, keys: Mapping[str, bytes], key_id: str | None = None, accepts_plain: bool = True
    ) -> None:
        self.accepts_plain = accepts_plain
        self.keys = keys
        self.key_ids = list(keys)
        self.key_id = key_id or self.key_ids[0]

    def __reduce__(self) -> tuple[object, ...]:
        return Cipher, (self.keys, self.key_id, self.accepts_plain)

    @classmethod
    def from_secrets(cls, secrets: Iterable[bytes]) -> Cipher:
        """Return the cipher for the keys of an application."""
        return cls({_derived(one, "id").hex()[:KEY_ID_LENGTH]: _derived(one, "texts") for one in secrets})

    def using(self, key_id: str, *, accepts_plain: bool = True) -> Cipher:
        """Return the cipher that encrypts with another of these keys."""
        is_same = (key_id, accepts_plain) == (self.key_id, self.accepts_plain)
        return self if is_same else Cipher(self.keys, key_id, accepts_plain)

    def for_marker(self, task_type: str, idempotency_key: str) -> MarkerCipher:
        """Return the cipher of one marker. Its keys open nothing else, so it may be sent to a cluster."""
        place = Place("marker", f"{task_type}\0{idempotency_key}")
        keys = {key_id: _derived(key, "\0".join(place)) for key_id, key in self.keys.items()}
        return MarkerCipher(Cipher(keys, self.key_id, self.accepts_plain), place)

    def digest(self, place: Place) -> str:
        """Return a name for a place that cannot be computed without the key that encrypts."""
        return _derived(self.keys[self.key_id], "\0".join(("name", *place))).hex()

    def encrypt(self, text: str, place: Place, readable: Mapping[str, Any] | None = None) -> JsonText:
        """Return the stored form of a text; `readable` has keys that stand beside it, and are bound to it too."""
        end = '"}' if not readable else f'",{_canonical(readable)[1:]}'
        nonce = os.urandom(_NONCE_BYTES)
        data = self._algorithms[self.key_id].encrypt(nonce, _bytes(text), _bound(place, end))
        encoded = binascii.b2a_base64(nonce + data, newline=False).decode()
        return JsonText(f"{BEGINNING}{self.key_id}.{encoded}{end}")

    def decrypt(self, stored: str, place: Place) -> JsonText:
        """Return the text that `encrypt` was given.

        Raises:
            DecryptionError: its key is not among these, or it is not what was stored at this place.
        """
        key_id = key_id_of(stored)
        if key_id is not None and key_id not in self.keys and _is_key_id(key_id):
            raise DecryptionError(
                f"its {place.field} names the key {key_id}, and this program has only {', '.join(self.key_ids)}"
            )
        try:
            end = stored.index('"', stored.index(".", _DATA_AT - 1, _DATA_AT))
            data = binascii.a2b_base64(stored[_DATA_AT:end], strict_mode=True)
            nonce, bound = data[:_NONCE_BYTES], _bound(place, stored[end:])
            text = self._algorithms[key_id or ""].decrypt(nonce, data[_NONCE_BYTES:], bound)
        except _invalid_tag(), KeyError, ValueError:
            raise DecryptionError(f"its {place.field} was altered, or moved there from elsewhere") from None
        return JsonText(text.decode("utf-8", "surrogatepass"))

    def unchecked(self, stored: str) -> str:
        """Return an encrypted text whose place is unknown. It may have been altered, so it must not be taken for data.

        Raises:
            DecryptionError: its key is not among these, or it has not the form of an encrypted text.
        """
        from cryptography.hazmat.primitives import ciphers  # noqa: PLC0415 - see `_algorithms`

        try:
            data = binascii.a2b_base64(stored[_DATA_AT : stored.index('"', _DATA_AT)], strict_mode=True)
            algorithm = ciphers.algorithms.AES(self.keys[key_id_of(stored) or ""])
            decryptor = ciphers.Cipher(algorithm, ciphers.modes.GCM(data[:_NONCE_BYTES])).decryptor()
        except KeyError, ValueError:
            raise DecryptionError("it was altered") from None
        return decryptor.update(data[_NONCE_BYTES:-_TAG_BYTES]).decode(errors="replace")

    def is_named_in(self, stored: str) -> bool:
        """Whether a text has the id of one of these keys at the position where an encrypted text has its key id.

        The mark before the id is not checked, because it may be damaged.
        """
        return stored[len(BEGINNING) : _DATA_AT - 1] in self.keys

    def is_encrypted(self, stored: str) -> bool:
        """Whether the result of a step or a marker is meant to be encrypted.

        A result that was stored before the queue had keys may be any JSON.
        """
        is_shaped = stored.startswith(BEGINNING) and stored[_DATA_AT - 1 : _DATA_AT] == "."
        return not self.accepts_plain or is_shaped or self.is_named_in(stored)

    def rewritten(self, stored: str, place: Place) -> str:
        """Return a text, plain or encrypted, as it is stored with the key that encrypts."""
        if key_id_of(stored) == self.key_id:
            return stored
        return self.encrypt(self.decrypt(stored, place) if self.is_encrypted(stored) else stored, place)

    @cached_property
    def _algorithms(self) -> dict[str, AESGCM]:
        # Late, so that a Dask worker needs the package only for a handler that marks its effect.
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415

        return {key_id: AESGCM(key) for key_id, key in self.keys.items()}


class MarkerCipher(NamedTuple):
    """Encrypts and decrypts the result of one marker."""

    cipher: Cipher
    place: Place

    def encrypt(self, text: str) -> JsonText:
        """Return the stored form of a result."""
        return self.cipher.encrypt(text, self.place)

    def decrypt(self, stored: str, task_id: str) -> JsonText:
        """Return a stored result, which is plain if it is from before encryption; DecryptionError names the task."""
        return decrypt_if_encrypted(self.cipher, stored, self.place, task_id)


def decrypt_if_encrypted(cipher: Cipher, stored: str, place: Place, task_id: str) -> JsonText:
    """Return the result of a step or a marker; DecryptionError names the task."""
    try:
        return cipher.decrypt(stored, place) if cipher.is_encrypted(stored) else JsonText(stored)
    except DecryptionError as error:
        raise error_of_task(task_id, error) from None


def error_of_task(task_id: str, error: DecryptionError) -> DecryptionError:
    """Return the error of a cipher as that of a task."""
    return DecryptionError(f"task {task_id!r} does not decrypt: {error}", task_id)


def _invalid_tag() -> type[Exception]:
    from cryptography.exceptions import InvalidTag  # noqa: PLC0415 - see `Cipher._algorithms`

    return InvalidTag


def _derived(key: bytes, purpose: str) -> bytes:
    return hmac.digest(key, _bytes(f"durable_queue {purpose}"), "sha256")


def _is_key_id(text: str) -> bool:
    return len(text) == KEY_ID_LENGTH and not text.strip("0123456789abcdef")


def _bound(place: Place, end: str) -> bytes:
    return f"{place.field}\0{place.owner}\0{end}".encode("utf-8", "surrogatepass")


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


def _canonical(value: object) -> str:
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
