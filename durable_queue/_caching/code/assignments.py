"""Notices that a cached method leaves data on its instance. A hit skips the method, so the data is then missing.

The bytecode shows which attributes the method assigns. Only the value after a call tells data from a client.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from datetime import date, time, timedelta
from enum import Enum
from pathlib import PurePath
from types import CodeType, FunctionType

from durable_queue._caching.code.blind_spots import is_client_or_logger
from durable_queue._caching.code.instructions import (
    JUMPS,
    LOADS_ATTRIBUTE,
    instructions_of,
    nested_in,
    unfused,
)
from durable_queue._caching.code.reach import CONSTRUCTORS
from durable_queue._caching.objects import attributes_of, inherited, is_a, loaded

_DATA = (
    str,
    bytes,
    int,
    float,
    list,
    tuple,
    dict,
    set,
    frozenset,
    deque,
    date,
    time,
    timedelta,
    PurePath,
    Enum,
)
_DATA_OF_LIBRARIES = (
    *("decimal.Decimal", "numpy.ndarray", "numpy.generic", "pandas.DataFrame", "pandas.Series"),
    "pydantic.main.BaseModel",
)


class Assignments:
    """The attributes that a method assigns to its instance.

    Args:
        instance: None for a function that is no method.
        functions: the method and all that it may call.

    Attributes:
        names: those attributes, except counters, working state, and those that are filled on first use.
    """

    def __init__(self, instance: object, functions: Iterable[FunctionType]) -> None:
        self.names = set() if instance is None else _assigned_by(functions, instance)
        self._instance = instance
        self._before = {name: attributes_of(instance).get(name) for name in self.names}
        self._with_data: set[str] = set()

    def with_data(self) -> tuple[str, ...]:
        """Return those of `names` that have got plain data since the cache took the code."""
        for name in self.names - self._with_data:
            # Another call may be changing the value in its thread.
            with suppress(RuntimeError):
                value = attributes_of(self._instance).get(name)
                if value is not self._before[name] and _is_data(value):
                    self._with_data.add(name)
        return tuple(sorted(self._with_data))


def _is_data(value: object) -> bool:
    is_record = any(
        inherited(type(value), mark) is not None for mark in ("__dataclass_fields__", "__attrs_attrs__")
    )
    return (is_record or is_a(value, (*_DATA, *loaded(*_DATA_OF_LIBRARIES)))) and not is_client_or_logger(
        value
    )


def _assigned_by(functions: Iterable[FunctionType], instance: object) -> set[str]:
    assigned: set[str] = set()
    needed: set[str] = set()
    tested: set[str] = set()
    for function in functions:
        if function.__name__ not in CONSTRUCTORS:
            for code in nested_in(function.__code__):
                needed |= _read(code, assigned, tested)
    # Such as the time of the last request or a token, which serve only the calls that do run.
    working_state = {name for name in needed if is_a(attributes_of(instance).get(name), (str, int, float))}
    return assigned - tested - working_state


def _read(code: CodeType, assigned: set[str], tested: set[str]) -> set[str]:
    """Add the attributes of ``self`` that some code assigns without having read them, and those that it tests.

    A counter is read before it is assigned. An attribute that is filled on first use is tested, perhaps by a caller.

    Returns:
        The attributes that the code reads and does not assign.
    """
    instructions, read, own = instructions_of(code), set[str](), set[str]()
    for index, one in enumerate(instructions[:-2]):
        operation, name = unfused(one)[-1]
        if name != "self" or not operation.startswith(("LOAD_FAST", "LOAD_DEREF")):
            continue
        use, after = instructions[index + 1 : index + 3]
        if use.opname == "STORE_ATTR" and use.argval not in read:
            own.add(use.argval)
        elif use.opname in LOADS_ATTRIBUTE:
            read.add(use.argval)
            if after.opcode in JUMPS or after.opname == "TO_BOOL":
                tested.add(use.argval)
        elif use.opname == "LOAD_CONST" and type(use.argval) is str:
            # As in `hasattr(self, "table")`.
            tested.add(use.argval)
    assigned |= own
    return read - own
