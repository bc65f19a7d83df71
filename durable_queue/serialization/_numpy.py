"""Recognizes the scalars of numpy, without importing it."""

from __future__ import annotations

import sys
from typing import Any


def is_numpy_scalar(kind: Any) -> bool:
    """Whether a class is one of numpy's integers, floats or bools, whose `item` returns the value of Python."""
    numpy = sys.modules.get("numpy")
    return (
        numpy is not None
        and isinstance(kind, type)
        and issubclass(kind, (numpy.integer, numpy.floating, numpy.bool_))
        # numpy counts a duration as an integer.
        and not issubclass(kind, numpy.timedelta64)
    )


def plain_scalar(value: Any) -> Any:
    """Return a scalar of numpy as an int, a float or a bool, and any other value as it is."""
    return value.item() if is_numpy_scalar(type(value)) else value
