"""Refuses one iterator that is given both to `zip` and to `run_each`. Each would get only some of the rows.

An iterator does not tell who else reads it, so the garbage collector is asked what refers to what.
"""

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from io import IOBase
from itertools import repeat, zip_longest

_ZIPS = frozenset({zip, zip_longest, map})


@contextmanager
def refusing_shared_rows(items: Iterator[object]) -> Iterator[None]:
    """Around the reading of the first item, raise if a `zip` reads the results, and also what the items come from.

    Args:
        items: only the generator of the results may hold this iterator, because that generator is recognised by it.
    """
    # A generator gets some of its sources when it begins, and drops all of them when it ends.
    sources = _behind(items)
    yield
    sources |= _behind(items)
    for one in gc.get_objects():
        if type(one) in _ZIPS:
            columns = list(map(_behind, _held_by(one)))
            others = [column for column in columns if id(items) not in column]
            shared = [sources[key] for column in others for key in column if key in sources]
            if len(others) < len(columns) and any(map(_has_rows, shared)):
                raise TypeError(
                    f"{type(one).__name__} and run_each read the same iterator, so rows would get the results of other "
                    "rows; write: for row, result in run_each(((row, function.bind(row)) for row in rows), ...)"
                )


def _behind(reader: object) -> dict[int, object]:
    """Return by id an iterator and those that it may read. The search ends at the buffer of `tee`, which is none."""
    found, left = {}, [reader]
    while left:
        if id(one := left.pop()) not in found and hasattr(type(one), "__next__"):
            found[id(one)] = one
            left += _held_by(one)
    return found


def _held_by(iterator: object) -> list[object]:
    held = gc.get_referents(iterator)
    if type(iterator) in _ZIPS:
        # The first tuple has the iterators. A second one has their last items.
        return list(next((one for one in held if type(one) is tuple), ()))
    return held


def _has_rows(iterator: object) -> bool:
    """Whether the readers of an iterator take items away from each other. Two generators may well share a log file."""
    if isinstance(iterator, IOBase):
        return not iterator.closed and iterator.readable()
    return type(iterator) is not repeat
