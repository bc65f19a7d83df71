"""Reads keys from the text of an environment variable or a file.

No error message here quotes that text, because it may contain a key.
"""

from __future__ import annotations

import base64
import codecs
import logging
import re
from collections.abc import Iterator

logger = logging.getLogger("durable_queue")

VARIABLE = "DURABLE_QUEUE_KEY"

KEY_BYTES = 32

_KEY = re.compile(r"[A-Za-z0-9_+/-]{43}=?")
_SETTINGS = re.compile(rb"(?:[A-Z][A-Z0-9_]*=[ -~]*(?:\r?\n|\Z))+")
_BETWEEN_KEYS = re.compile(
    rf"""\#.* | (?:export\s+)?{VARIABLE}\s*= | [\s,;\[\]]
    | ["'`\u2018-\u201e]                 # quotation marks, also those of a word processor
    | [\u200b-\u200f\u2060\ufeff\x1a]    # invisible marks
    """,
    re.VERBOSE,
)
# A key ends in "=" too. A value in quotation marks or brackets may have several lines.
_ASSIGNMENT = re.compile(
    rf"""^[^\S\n]* (?:export[^\S\n]+)? (?!{_KEY.pattern}(?!\w)) (?P<name>[A-Za-z_][\w.-]*) [^\S\n]*=[^\S\n]*
    (?P<value> (?: "(?:[^"\\]|\\[\s\S])*" | '[^']*' | \[[^]]*\] ) (?=[^\S\n]*(?:\#|$)) | .* )
    """,
    re.VERBOSE | re.MULTILINE,
)


def read_keys(given: str | bytes, first_number: int = 1) -> list[bytes]:
    """Return the keys in the value of a variable or the content of a file, in their order; there may be none.

    Args:
        given: keys in base64, a ``.env`` file that sets `VARIABLE`, or the 32 bytes of one key.
        first_number: what a message calls the first of them.

    Raises:
        ValueError: it holds something that is no key.
    """
    if isinstance(given, bytes) and len(given) == KEY_BYTES:
        # Not refused, because a queue may be encrypted with these bytes already.
        if _SETTINGS.fullmatch(given):
            logger.warning(
                "32 bytes that look like a .env file are used as the key itself, which can be guessed"
            )
        return [given]
    text = "\n".join((_decoded(given) if isinstance(given, bytes) else given).splitlines())
    keys: list[bytes] = []
    for line, word in _words(_without_other_variables(text.lstrip("\ufeff"))):
        if not _KEY.fullmatch(word):
            place = f" (line {line})" if "\n" in text else ""
            raise ValueError(
                f"key {first_number + len(keys)} is not 44 characters of base64{place}; give the whole text that "
                "durable_queue.encryption.new_key() has returned, not a password"
            )
        # A key may be in either alphabet, and `urlsafe_b64decode` warns that it will discard "+" and "/".
        keys.append(base64.b64decode(word.replace("-", "+").replace("_", "/").rstrip("=") + "="))
    return keys


def _decoded(data: bytes) -> str:
    # Windows PowerShell writes UTF-16 when output is redirected.
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16", "replace")
    data = data.removeprefix(codecs.BOM_UTF8)
    try:
        return data.decode()
    except UnicodeDecodeError:
        # Keys are ASCII, so it does not matter which code page the comments have.
        return data.decode("cp1252", "replace")


def _without_other_variables(text: str) -> str:
    """Return of a ``.env`` file only the value of `VARIABLE`, on the line where it stood; any other text whole."""
    assignments = list(_ASSIGNMENT.finditer(text))
    own = [one for one in assignments if one["name"] == VARIABLE]
    if not own:
        # Without a value it may be a key that has lost its beginning.
        if other := next((one for one in assignments if one["value"].strip("= ")), None):
            raise ValueError(f"line {_line_of(other)} sets another variable, and no line sets {VARIABLE}")
        return text
    if own == assignments:
        return text
    first = own[0]
    for later in own[1:]:
        # Other programs read this file too. A shell takes the last, and a list of keys begins with the newest.
        if later["value"] != first["value"]:
            raise ValueError(
                f"lines {_line_of(first)} and {_line_of(later)} both set {VARIABLE}; keep one, with all keys, "
                "newest first"
            )
    return "\n" * (_line_of(first) - 1) + first["value"]


def _line_of(assignment: re.Match[str]) -> int:
    return assignment.string.count("\n", 0, assignment.start()) + 1


def _words(text: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(text.split("\n"), 1):
        yield from ((number, word) for word in _BETWEEN_KEYS.split(line) if word)
