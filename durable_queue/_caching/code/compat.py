"""The digests that release 0.4.0 has stored, one for each function.

They must stay the same, byte for byte. Otherwise an upgrade would repeat cached calls.
"""

from __future__ import annotations

import sys
from functools import cached_property
from types import FunctionType

from durable_queue._caching.code.definitions import Description
from durable_queue._caching.code.reach import reach_of
from durable_queue._caching.code.scope import Scope
from durable_queue._caching.code.walk import Walk
from durable_queue._caching.files import paths_among


class EarlierCode(Walk):
    """What 0.4.0 saw of a function or a class.

    Attributes:
        whole: the digest of its code and globals.
    """

    def __init__(self, root: object) -> None:
        super().__init__(Scope(root, as_in_0_4_0=True), repr(sys.version_info[:2]).encode())
        self._root = root
        self._functions: list[FunctionType] = []
        self.whole = self.digest(root).hex()

    def describe(self, value: object) -> Description:
        if type(value) is FunctionType:
            self._functions.append(value)
        return super().describe(value)

    @cached_property
    def paths(self) -> list[str]:
        """The paths that it saw in globals."""
        try:
            return paths_among(path for path, _ in reach_of(self._root, self._functions, self.scope).paths)
        except Exception:  # noqa: BLE001 - a global can be anything
            return []
