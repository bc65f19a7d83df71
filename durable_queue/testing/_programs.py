"""Notes the subprocesses that tasks start, because those go on in real time while their tasks sleep on the clock."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from subprocess import Popen
from typing import Any

from durable_queue._engine.notices import Notice
from durable_queue.testing._turns import current_strand

OUTRUNS_SUBPROCESS = Notice(
    "simulated timeout",
    "a task of {} has used up its timeout in simulated time, while its subprocess still runs in real time. Unless the "
    "test is about that timeout, leave the module that polls the subprocess out of sleeps_in, or use a stand-in",
)


@contextmanager
def subprocesses_noted() -> Iterator[None]:
    """Add each new `Popen` to the strand that makes it, while a block runs. A subprocess of asyncio has one too."""
    original = Popen.__init__

    @functools.wraps(original)
    def start(program: Popen[Any], *args: Any, **options: Any) -> None:
        original(program, *args, **options)
        if (strand := current_strand.get()) is not None:
            strand.programs.append(weakref.ref(program))

    Popen.__init__ = start  # type: ignore[assignment, method-assign]
    try:
        yield
    finally:
        Popen.__init__ = original  # type: ignore[method-assign]
