"""The digests that release 0.4.0 has stored: one for a whole function, and one for each attribute of an instance.

They must stay the same, byte for byte. Otherwise an upgrade would repeat cached calls, and `run` would take the
instance of an unfinished run for a changed one.
"""

from __future__ import annotations

import sys
from functools import cached_property
from types import FunctionType
from typing import Any

from durable_queue._caching.code_definitions import Description
from durable_queue._caching.code_objects import attributes_of, is_a, name_of
from durable_queue._caching.files import paths_among
from durable_queue._caching.reach import reach_of
from durable_queue._caching.scope import Scope
from durable_queue._caching.walk import Walk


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


def digests_of_attributes(instance: object) -> dict[str, str]:
    """Return a digest of the name and the plain data of each attribute. Functions and classes count by their names."""
    walk = _WithoutCode(Scope(instance, as_in_0_4_0=True))
    # With its class, an instance that has no attributes yet still has a digest.
    attributes = {"__class__": type(instance), **attributes_of(instance)}
    return {name: walk.digest((name, value)).hex() for name, value in attributes.items()}


class _WithoutCode(Walk):
    def describe(self, value: Any) -> Description:
        if is_a(value, (type, FunctionType)):
            return name_of(value) if is_a(value, type) else value.__qualname__, ()
        return super().describe(value)
