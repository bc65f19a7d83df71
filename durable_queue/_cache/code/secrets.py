"""Tells the secret of a log-in from other texts. Such a secret pays for an answer, and does not change it.

A key for signing or encrypting does change the result, so a name such as ``SECRET_KEY`` is no such secret.
"""

import os
import re

HIDDEN = "<secret>"
"""Stands for any secret that is set. Whether one is set counts, because code may act otherwise without it."""

_SECRET = re.compile(
    r"(^|[\W_])(api[-_]?(key|secret)|access[-_]?key(_id)?|subscription[-_]key|client_secret|authorization"
    r"|(api|access|auth|bearer|bot|refresh|session|github|hf)[-_]?token"
    r"|(api|database|db|ftp|mysql|pg|postgres|redis|smtp)_?password)$",
    re.IGNORECASE,
)
_TOKEN = re.compile(r"(^|[\W_])token$", re.IGNORECASE)
_RANDOM = re.compile(r"(?=.*\d)[\w.~+/=:-]{16,}")
"""A language model has tokens too, such as ``PAD_TOKEN``. So with that name, the value has to look random."""

_SHORTEST = 8
"""A shorter value may be part of another text by chance."""


def is_secret(name: object, value: object) -> bool:
    """Whether a variable, an attribute or a key with this name holds a secret."""
    if type(name) is not str or type(value) is not str or not value:
        return False
    return bool(_SECRET.search(name) or (_TOKEN.search(name) and _RANDOM.fullmatch(value)))


def without_secret(name: object, value: object) -> object:
    """Return the value that counts for a variable, an attribute or a key."""
    return HIDDEN if is_secret(name, value) else value


def secrets_in_environment() -> list[str]:
    """Return the secrets that a program may have put into any text, as in ``f"Bearer {key}"``."""
    return [value for name, value in os.environ.items() if len(value) >= _SHORTEST and is_secret(name, value)]
