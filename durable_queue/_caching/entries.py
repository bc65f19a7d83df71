"""The name and the text of a `CacheEntry`.

The name stands for a function and its arguments. All else that a result depends on is in the text, so that a changed
file or changed code replaces an entry and does not add one.
"""

from __future__ import annotations

import json
from hashlib import blake2b
from typing import NamedTuple

from durable_queue._caching.files import FileState


def entry_name(*parts: object) -> str:
    """Return the name for some JSON values; the order of a dict counts."""
    return blake2b(json.dumps(parts).encode(), digest_size=20).hexdigest()


class Remembered(NamedTuple):
    """What the text of an entry says.

    Attributes:
        code: stands for the version, the code and the globals of the function.
        files: the states of those among the arguments and in the result.
        result_text: see `StoredTask`.
        result_facts: see `StoredTask`.
    """

    code: str
    files: list[FileState]
    result_text: str | None
    result_facts: str | None

    def to_text(self) -> str:
        """Return the text of the entry."""
        return json.dumps(self._asdict(), separators=(",", ":"))

    @classmethod
    def from_text(cls, text: str) -> Remembered | None:
        """Read the text of an entry; None if it is damaged, or has the form of another release."""
        try:
            found = cls(**json.loads(text))
            files = [FileState(*state) for state in found.files]
        except (TypeError, ValueError, RecursionError):
            return None
        results = [one for one in (found.result_text, found.result_facts) if one is not None]
        is_whole = all(type(one) is str for one in [*results, *(state.path for state in files)])
        return found._replace(files=files) if is_whole else None
