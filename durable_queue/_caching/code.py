"""The digest of a function's code, and of the values that this code reads.

The function is the root of a graph: it leads to its constants and globals, a global helper leads to its own, a list to
its items. `code_values` describes one node, and this module walks the graph in an order that every process repeats.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections import deque
from collections.abc import Collection
from types import FunctionType
from typing import NamedTuple

from durable_queue._caching.code_definitions import homes_of, paths_read_by
from durable_queue._caching.code_objects import is_a
from durable_queue._caching.code_values import Describer
from durable_queue._caching.files import paths_among

_NODES_FOR_ORDER = (64, 16, 0)
"""How far the members of a set are compared to sort them. A tie can cause a needless miss, but no stale hit."""


class Code(NamedTuple):
    """What a function depends on besides its arguments.

    Attributes:
        digest: covers the loaded code of the function, the functions and classes of its module that it uses, and the
            plain data that they read from globals and closures. Comments, line numbers and the process do not count,
            but the minor version of Python does.
        paths: each `Path` that this code reads from a variable, such as ``TEMPLATE`` or ``options.template``.
        modules: the names of the modules whose code counts.
    """

    digest: str
    paths: list[str]
    modules: Collection[str]


def code_of(function: object) -> Code:
    """Return what a function or a class depends on, without calling any function of the application."""
    walk = _Walk(function)
    digest = walk.digest(function).hex()
    return Code(digest, paths_among(walk.paths), walk.homes.keys())


class _Walk:
    def __init__(self, function: object) -> None:
        self.homes = homes_of(function)
        self.paths: list[object] = []
        self._describer = Describer(self.homes, self._order)
        self._depth_of_sets = 0

    def digest(self, root: object, limit: int = sys.maxsize) -> bytes:
        """Return the digest of the first `limit` nodes that the root leads to, nearest first."""
        digest = hashlib.sha256(repr(sys.version_info[:2]).encode())
        # The values are kept, so that no later one gets the same address.
        seen: dict[int, tuple[int, object]] = {}
        waiting = deque([root])
        while waiting and limit:
            limit -= 1
            value = waiting.popleft()
            if id(value) in seen:
                digest.update(b"again %d;" % seen[id(value)][0])
                continue
            try:
                label, parts = self._describer.describe(value)
                if type(value) is FunctionType:
                    self.paths += paths_read_by(value, self.homes)
            except Exception:  # noqa: BLE001 - a global can be anything, such as a released buffer
                # What cannot be read may have changed, so no other digest is to equal this one.
                label, parts = os.urandom(16), ()
            # Whether two equal constants are one object depends on how the module was loaded.
            if parts and not is_a(value, self._describer.without_identity):
                seen[id(value)] = len(seen), value
            encoded = label.encode("utf-8", "surrogatepass") if isinstance(label, str) else label
            digest.update(b"%d %d;" % (len(encoded), len(parts)))
            digest.update(encoded)
            waiting += parts
        return digest.digest()

    def _order(self, member: object) -> bytes:
        """Return the key by which a member of a set is sorted.

        A member may lead back to its set, so the sets inside a member are sorted by less, and theirs not at all.
        """
        limit = _NODES_FOR_ORDER[self._depth_of_sets]
        self._depth_of_sets += 1
        try:
            return self.digest(member, limit)
        finally:
            self._depth_of_sets -= 1
