"""Notices that the program has changed a setting after the cache took its digest.

A setting is a variable with plain data that the function and its helpers only read. Settings are compared for every
call, so only the first items of a large one count.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from datetime import date, time, timedelta
from enum import Enum
from itertools import islice
from pathlib import PurePath
from typing import Any

from durable_queue._caching.code_objects import attributes_of, inherited, is_a, loaded
from durable_queue._caching.variables import Variable
from durable_queue._util.json_text import SCALARS

_MOST_VALUES = 200
_MARKS_OF_RECORDS = ("__dataclass_fields__", "__attrs_attrs__", "__pydantic_fields__")


class Settings:
    """The settings of one function, as they are when this is made.

    Args:
        variables: those that the function reads.
        changed: the variables and attributes that the function or a helper changes, and that are therefore no settings.
    """

    def __init__(self, variables: Iterable[Variable], changed: Collection[str]) -> None:
        self._changed = changed
        self._immutable = (bytes, PurePath, Enum, date, time, timedelta, *loaded("decimal.Decimal"))
        self._namespaces = loaded("types.SimpleNamespace", "argparse.Namespace")
        candidates = (one for one in variables if not any(word in changed for word in one.words))
        by_value = {(one.name, id(one.value)): one for one in candidates}
        contents = ((one, self._contents(one.value)) for one in by_value.values())
        self._watched = [(variable, found) for variable, found in contents if found != [None]]

    def differences(self) -> list[str]:
        """Return the names of the settings that have another value now."""
        names = []
        for variable, contents in self._watched:
            # Another thread may be changing the value, which the next call then notices.
            with suppress(Exception):
                if variable.read_again and self._contents(variable.read_again()) != contents:
                    names.append(variable.name)
        return names

    def _contents(self, root: object) -> list[object]:
        """Return the plain data in a value as a flat list, with None for each object of another kind."""
        values: list[Any] = [root]
        found: list[object] = []
        for value in islice(values, _MOST_VALUES):
            kind = type(value)
            if kind in SCALARS or is_a(value, self._immutable):
                found.append((kind, value))
            elif kind in (list, tuple, dict):
                found.append((kind, len(value)))
                values += islice(value, _MOST_VALUES)
                values += islice(value.values() if kind is dict else (), _MOST_VALUES)
            elif kind in (set, frozenset):
                found.append(frozenset(value) if len(value) <= _MOST_VALUES else len(value))
            elif is_a(value, self._namespaces) or any(inherited(kind, one) for one in _MARKS_OF_RECORDS):
                found.append(kind)
                values += (held for name, held in attributes_of(value).items() if self._is_field(kind, name))
            else:
                found.append(None)
        return found

    def _is_field(self, kind: type, name: str) -> bool:
        # A `cached_property` adds its value to the attributes on first use, and attrs does so with a hash.
        is_derived = name.startswith("_") or hasattr(type(inherited(kind, name)), "__set_name__")
        return not (is_derived or name in self._changed)
