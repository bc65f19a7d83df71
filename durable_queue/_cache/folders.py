"""The working directories in which cached calls were made last.

The entry of a call with a relative path is named after its working directory. So after a project has been moved, its
calls find no entries, as in a first run. One more entry lists the last directories, which lets the cache tell these
two cases apart.
"""

import json
from contextlib import suppress
from datetime import datetime

from durable_queue._cache.entries import entry_name
from durable_queue._core.storage.capabilities import CacheEntry

ENTRY = entry_name("working directories")

_MOST = 4


class Folders:
    """The working directories that were used last, as one start of a queue knows them.

    Attributes:
        is_read: whether `read` has been called.
    """

    def __init__(self) -> None:
        self.is_read = False
        self._last: list[str] = []
        self._stored: str | None = None

    def read(self, entry: CacheEntry | None) -> None:
        """Take the list from its entry, which may be missing or damaged."""
        if not self.is_read and entry is not None:
            with suppress(TypeError, ValueError, RecursionError):
                self._last = [one for one in json.loads(entry.text) if type(one) is str]
        self.is_read = True

    def other_than(self, folder: str) -> list[str]:
        """Return the other directories."""
        return [one for one in self._last if one != folder]

    def entry_with(self, folder: str | None, now: datetime) -> CacheEntry | None:
        """Return the entry to store with a result from a directory; None if this start has stored it already."""
        if folder is None or folder == self._stored:
            return None
        self._stored, self._last = folder, [folder, *self.other_than(folder)][:_MOST]
        return CacheEntry(ENTRY, json.dumps(self._last), now)
