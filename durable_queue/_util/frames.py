"""Leaves the frames of this library out of tracebacks, so that they show the application's code."""

from __future__ import annotations

import os
from traceback import StackSummary, TracebackException
from types import TracebackType

from durable_queue.errors import DurableQueueError

_EXPECTED = (DurableQueueError, TimeoutError, TypeError, ValueError)
"""The errors that the library raises on purpose. Any other is likely its own fault, and keeps every frame."""


def _is_ours(file_name: str) -> bool:
    return file_name.startswith(_FOLDERS)


# From the code and not from `__file__`, because the two differ in a frozen program.
_PACKAGE = os.path.dirname(os.path.dirname(_is_ours.__code__.co_filename))  # noqa: PTH120 - keeps the text as it is
_FOLDERS = (_PACKAGE + os.sep, f"{_PACKAGE}_sqlite{os.sep}")


def drop_our_frames(summary: TracebackException) -> None:
    """Remove our frames from the summary of an error, of its causes, and of the members of a group."""
    left = [summary]
    while left:
        one = left.pop()
        one.stack = StackSummary.from_list([frame for frame in one.stack if not _is_ours(frame.filename)])
        left += filter(None, [one.__cause__, one.__context__, *(one.exceptions or ())])


class _WithoutOurFrames:
    """A context manager for the body of a public function: an error leaves it without the frames of the library.

    A ``with`` statement raises the error again without adding a frame, so even that function's own frame is left out.
    """

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, trace: TracebackType | None) -> None:
        if not isinstance(error, _EXPECTED):
            return
        kept = []
        while trace is not None:
            if not _is_ours(trace.tb_frame.f_code.co_filename):
                kept.append(trace)
            trace = trace.tb_next
        for one in reversed(kept):
            trace = TracebackType(trace, one.tb_frame, one.tb_lasti, one.tb_lineno)
        # Not an assignment, which a frozen class of the application would refuse.
        error.with_traceback(trace)


without_our_frames = _WithoutOurFrames()
