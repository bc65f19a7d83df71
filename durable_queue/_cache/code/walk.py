"""The digest of all that a value leads to.

The value is the root of a graph: a function leads to its constants, a list to its items. `values.py` describes one
node, and this module walks the graph in an order that every process repeats.
"""

import hashlib
import os
import sys
from collections import deque

from durable_queue._cache.code.definitions import Description
from durable_queue._cache.code.labels import LongLabel
from durable_queue._cache.code.scope import Scope
from durable_queue._cache.code.values import Describer
from durable_queue._core.util.objects import is_a

_NODES_FOR_ORDER = (64, 16, 0)
"""How far the members of a set are compared to sort them. A tie can cause a needless miss, but no stale hit."""


class Walk:
    """Takes digests, without calling any function of the application.

    Args:
        scope: says which functions and classes are taken apart.
        seed: what each digest begins with.
    """

    _describer_class: type[Describer] = Describer

    def __init__(self, scope: Scope, seed: bytes = b"") -> None:
        self.scope = scope
        self.describer = self._describer_class(scope, self._order)
        self._seed = seed
        self._depth_of_sets = 0

    @property
    def is_sorting(self) -> bool:
        """Whether it is only sorting the members of a set, which it meets in another order in each process."""
        return self._depth_of_sets > 0

    def digest(self, root: object, limit: int = sys.maxsize) -> bytes:
        """Return the digest of the first `limit` nodes that the root leads to, nearest first."""
        digest = hashlib.sha256(self._seed)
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
                label, parts = self.describe(value)
                if isinstance(label, LongLabel):
                    digest.update(b"%d %d;" % (label.size, len(parts)))
                    for piece in label:
                        digest.update(piece)
                else:
                    encoded = label.encode("utf-8", "surrogatepass") if isinstance(label, str) else label
                    digest.update(b"%d %d;" % (len(encoded), len(parts)))
                    digest.update(encoded)
            except Exception:  # noqa: BLE001 - a global can be anything, such as a released buffer
                # What cannot be read may have changed, so no other digest is to equal this one.
                digest.update(os.urandom(16))
                continue
            # Whether two equal constants are one object depends on how the module was loaded.
            if parts and not is_a(value, self.describer.without_identity):
                seen[id(value)] = len(seen), value
            waiting += parts
        return digest.digest()

    def describe(self, value: object) -> Description:
        """Return the label of a node, and the nodes that it leads to."""
        return self.describer.describe(value)

    def _order(self, member: object) -> bytes:
        """Return the key by which a member of a set is sorted.

        A member may lead back to its set, so the sorting has to end somewhere. A set inside a member is sorted by a
        digest of fewer nodes. A set that lies deeper still is not sorted.
        """
        limit = _NODES_FOR_ORDER[self._depth_of_sets]
        self._depth_of_sets += 1
        try:
            return self.digest(member, limit)
        finally:
            self._depth_of_sets -= 1
