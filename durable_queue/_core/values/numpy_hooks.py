"""Strict cattrs hooks for the arrays and the scalars of numpy. They use numpy only if the application has loaded it."""

import base64
import math
import re
import sys
from functools import partial
from itertools import takewhile
from typing import Any

from durable_queue._core.util import json_text
from durable_queue._core.util.tables import is_numpy_array, is_numpy_scalar
from durable_queue._core.values.annotations import origin_of
from durable_queue._core.values.hooks import Read, Refusal, Write, Writer, as_built, write_exactly

_DTYPE = r"[<>|]([biumMSU]\d+(\[\w+\])?|f[248]|c8|c16)"
"""The dtypes whose bytes say all: numbers, times, and texts of a fixed length. An object is an address, and a long
double has padding."""

_MOST_EMPTY_ROWS = 100_000
"""No size limit bounds these, and each is checked against an annotation such as ``Collection[Iterable[int]]``."""


def _read_array(value: Any, kind: Any) -> Any:
    if type(value) is not dict:
        return as_built(value, origin_of(kind), "an array")
    if not re.fullmatch(_DTYPE, value["dtype"]):
        raise Refusal("has a dtype that cannot be read")
    flat = sys.modules["numpy"].frombuffer(base64.b64decode(value["bytes"], validate=True), value["dtype"])
    array = flat.reshape(value["shape"])
    if not array.size and math.prod(takewhile(bool, array.shape)) > _MOST_EMPTY_ROWS:
        raise Refusal(f"is an empty array with more than {_MOST_EMPTY_ROWS} rows")
    # A copy, because an array over bytes is read-only.
    return array.copy()


def _write_array(value: Any) -> Any:
    if not is_numpy_array(type(value)):
        return value
    if not re.fullmatch(_DTYPE, value.dtype.str):
        return Refusal("is an array of objects, records, long doubles or texts of any length; use .tolist()")
    content = base64.b64encode(value.tobytes()).decode("ascii")
    return {"bytes": content, "dtype": value.dtype.str, "shape": list(value.shape)}


def _measure_array(value: Any) -> int:
    size: int = value.nbytes * 4 // 3 if is_numpy_array(type(value)) else 0
    if size > json_text.SIZE_LIMIT:
        raise Refusal(
            f"an array of {value.nbytes} bytes takes more than the limit of {json_text.SIZE_LIMIT} bytes of JSON; "
            "write it to a file, and pass or return the Path"
        )
    return size


def _scalar(kind: Any, _: Any) -> Read:
    plain = type(kind(0).item())
    # numpy refuses an int that is too large, but makes such a float an infinity.
    largest = float(sys.modules["numpy"].finfo(kind).max) if plain is float else math.inf

    def read(value: Any, _: Any) -> Any:
        if type(value) is not plain:
            return as_built(value, kind, kind.__name__)
        if largest < abs(value) < math.inf:
            raise Refusal(f"is out of the range of {kind.__name__}")
        return kind(value)

    return read


def _scalar_writer(kind: Any, _: Any) -> Write:
    return partial(write_exactly, kind, kind.item)


def _is_scalar(kind: Any) -> bool:
    # `numpy.floating` and the like are abstract, and only their subclasses can be made.
    return is_numpy_scalar(kind) and kind in sys.modules["numpy"].sctypeDict.values()


HOOKS = (
    (
        lambda kind: is_numpy_array(origin_of(kind)),
        lambda _, __: _read_array,
        lambda _, __: Writer.of(_write_array, _measure_array),
    ),
    (_is_scalar, _scalar, _scalar_writer),
)
"""A type predicate, and the factories of its read and write hooks."""
