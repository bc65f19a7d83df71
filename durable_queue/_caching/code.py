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
from typing import Any, NamedTuple

from durable_queue._caching.code_definitions import Description, homes_of
from durable_queue._caching.code_objects import attributes_of, is_a, name_of
from durable_queue._caching.code_paths import paths_read_by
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
        paths: each `Path` that this code can read from a variable, such as ``TEMPLATE`` or ``self.templates``.
        modules: the names of the modules whose code counts.
    """

    digest: str
    paths: list[str]
    modules: Collection[str]


def code_of(function: object) -> Code:
    """Return what a function or a class depends on, without calling any function of the application."""
    walk = _Walk(function)
    digest = walk.digest(function).hex()
    try:
        paths = paths_among(paths_read_by(function, walk.functions, walk.homes))
    except Exception:  # noqa: BLE001 - a global can be anything
        # Its files may have changed, so no other digest is to equal this one.
        digest, paths = os.urandom(32).hex(), []
    return Code(digest, sorted(paths), walk.homes.keys())


def digests_of_attributes(instance: object) -> dict[str, str]:
    """Return a digest of the name and the plain data of each attribute. Functions and classes count by their names."""
    walk = _Walk(instance, with_code=False)
    # With its class, an instance that has no attributes yet still has a digest.
    attributes = {"__class__": type(instance), **attributes_of(instance)}
    return {name: walk.digest((name, value)).hex() for name, value in attributes.items()}


class _Walk:
    def __init__(self, function: object, *, with_code: bool = True) -> None:
        self.homes = homes_of(function)
        self.functions: list[FunctionType] = []
        self._with_code = with_code
        self._describer = Describer(self.homes, self._order)
        self._depth_of_sets = 0

    def digest(self, root: object, limit: int = sys.maxsize) -> bytes:
        """Return the digest of the first `limit` nodes that the root leads to, nearest first."""
        digest = hashlib.sha256(repr(sys.version_info[:2]).encode() if self._with_code else b"")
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
                label, parts = self._describe(value)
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

    def _describe(self, value: Any) -> Description:
        if not self._with_code and is_a(value, (type, FunctionType)):
            return name_of(value) if is_a(value, type) else value.__qualname__, ()
        if type(value) is FunctionType:
            self.functions.append(value)
        return self._describer.describe(value)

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
