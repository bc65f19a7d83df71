"""Finds the lines at which working functions stand, for the error of a wait that has lost its patience."""

from __future__ import annotations

import asyncio
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from types import FrameType
from typing import Any

_NOT_THE_APPLICATION = {*sys.stdlib_module_names, "durable_queue", "durable_queue_sqlite"}


def places_of(tasks: Iterable[asyncio.Task[Any]], threads: Iterable[threading.Thread]) -> list[str]:
    """Name the innermost function of each asyncio task and thread, apart from those of Python and of this library."""
    tops = sys._current_frames()  # noqa: SLF001 - documented, and the only way to see another thread
    stacks = [list(_frames_of(task.get_coro()))[::-1] for task in tasks]
    stacks += [[one for one, _ in traceback.walk_stack(tops[it.ident])] for it in threads if it.ident in tops]
    return sorted({place for stack in stacks if (place := next(filter(None, map(_place, stack)), ""))})


def _frames_of(coroutine: object) -> Iterator[FrameType]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = getattr(coroutine, "cr_await", None)


def _place(frame: FrameType) -> str:
    module = str(frame.f_globals.get("__name__"))
    if module.partition(".")[0] in _NOT_THE_APPLICATION:
        return ""
    return f"{frame.f_code.co_qualname} (module {module}, line {frame.f_lineno})"
