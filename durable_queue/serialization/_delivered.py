"""What a queue has given to the application beyond its annotations; `_passing_on` says why that is kept."""

from __future__ import annotations

import attrs


@attrs.define
class Delivered:
    """The parts of values that the application may pass on although it has not declared them.

    Attributes:
        classes: the subclasses that have been read for a base class.
        keys: the undeclared keys that have been read in a typed dict.
    """

    classes: set[type] = attrs.Factory(set)
    keys: set[str] = attrs.Factory(set)

    def __bool__(self) -> bool:
        return bool(self.classes or self.keys)
