"""Replaces the syncs of a child process on Linux, also those of SQLite, to slow them down or to observe them."""

from __future__ import annotations

import ctypes
import subprocess
from collections.abc import Callable
from pathlib import Path

_callbacks: list[object] = []


def replacing_syncs(folder: Path, *, seconds: float = 0) -> dict[str, str]:
    """Compile the library into a folder, and return the variables for a process whose syncs take this long."""
    library = folder.resolve() / "syncs.so"
    if not library.exists():
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["gcc", "-shared", "-fPIC", "-O2", "-o", library, source], check=True)
    return {"LD_PRELOAD": str(library), "SYNC_MICROSECONDS": str(round(seconds * 1e6))}


def call_at_each_sync(function: Callable[[int], int]) -> None:
    """In such a process, give each synced descriptor to a function. It returns 0, or the errno of a failure."""
    callback = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_int)(function)
    # ctypes would free it.
    _callbacks.append(callback)
    ctypes.c_void_p.in_dll(ctypes.CDLL(None), "on_sync").value = ctypes.cast(callback, ctypes.c_void_p).value
