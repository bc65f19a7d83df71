"""Reads the command line of a subprocess, and judges how that subprocess has ended."""

import dis
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import islice
from subprocess import Popen
from types import CodeType
from typing import Any, NamedTuple

from durable_queue._cache.code.instructions import LOADS_ATTRIBUTE, LOADS_GLOBAL, instructions_of
from durable_queue._cache.files import looks_like_file_name
from durable_queue._cache.reads.callers import Callers

_PIECE = re.compile(r""""([^"]*)"|'([^']*)'|((?:[A-Za-z]:\\)?[^\s"'<>|;&=,:()@]+)""")
_MOST_PIECES = 1000

_BROKEN_PIPE = (-13, 141)
"""A program ends so when its reader has read enough, as ``head`` does."""

_KILLED_IN_SHELL = (130, 137, 143)

_GIVE_STATUS = {"returncode", "check_returncode", "wait", "poll", "call", "getstatusoutput"}
_RAISE_FOR_STATUS = {"check_call", "check_output"}
_OF_AWAIT = (
    "GET_AWAITABLE",
    "PUSH_NULL",
    "LOAD_CO",
    "SEND",
    "YIELD_VALUE",
    "RESUME",
    "JUMP_BACK",
    "END_SEND",
)


class Started(NamedTuple):
    """A subprocess of a call.

    Attributes:
        is_checked: whether the code that has started it looks at its status, or has that raise an error.
    """

    process: Popen[Any]
    is_checked: bool

    @classmethod
    def by(cls, callers: Callers) -> Started:
        """Return the subprocess that is being started."""
        has_check = any(
            frame.f_locals.get("check")
            for frame, module in zip(callers.frames, callers.modules, strict=True)
            if module == "subprocess" or module.startswith("durable_queue.")
        )
        is_checked = has_check or callers.is_by_library or any(map(_reads_status, callers.code_of_user()))
        return cls(callers.frames[0].f_locals["self"], is_checked)

    def has_failed(self) -> bool:
        """Whether its output may be incomplete without the function knowing."""
        status = self.process.returncode
        if not status or status in _BROKEN_PIPE:
            return False
        # A function that reads the status cannot tell a lack of memory from an answer, and another try may succeed.
        return status < 0 or status in _KILLED_IN_SHELL or not self.is_checked


def is_watchdog(callers: Callers) -> bool:
    """Whether the subprocess that is being started only guards a program of `TaskContext.popen`."""
    return next((module for module in callers.modules if module != "subprocess"), "").endswith(
        ".guarded_tree"
    )


def names_in(command: Any) -> Iterator[str]:
    """Yield whatever may name a file, a folder or a pattern in a command line, also inside a line for a shell."""
    arguments: Iterable[Any] = [command] if isinstance(command, (str, bytes, os.PathLike)) else command
    for text in map(os.fsdecode, arguments):
        yield text
        pieces = ("".join(match.groups("")) for match in islice(_PIECE.finditer(text), _MOST_PIECES))
        yield from (piece for piece in pieces if looks_like_file_name(piece) or piece.endswith(("/", "/*")))


@lru_cache(maxsize=512)
def _reads_status(code: CodeType) -> bool:
    instructions = instructions_of(code)
    return any(
        one.argval in _RAISE_FOR_STATUS
        or (one.argval in _GIVE_STATUS and not _is_dropped(instructions[index:]))
        for index, one in enumerate(instructions)
        if one.opname in LOADS_ATTRIBUTE | LOADS_GLOBAL
    )


def _is_dropped(instructions: Sequence[dis.Instruction]) -> bool:
    """Whether the first instruction names a function whose call is a whole statement, as in ``process.wait()``."""
    if instructions[0].argval.endswith("returncode"):
        return False
    # The calls among its arguments begin further to the right.
    start = _start_of(instructions[0])
    calls = (
        index for index, one in enumerate(instructions) if "CALL" in one.opname and _start_of(one) <= start
    )
    after = instructions[next(calls, len(instructions)) + 1 :]
    return next((one.opname for one in after if not one.opname.startswith(_OF_AWAIT)), None) == "POP_TOP"


def _start_of(one: dis.Instruction) -> tuple[int, int]:
    return (one.positions.lineno or 0, one.positions.col_offset or 0) if one.positions else (0, 0)
