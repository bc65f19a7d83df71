"""The files that a worker was loaded from, and whether they have changed since (S13.21)."""

from __future__ import annotations

import inspect
import math
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from zipimport import zipimporter

from durable_queue.clock import SystemQueueClock

_FOLDERS_OF_PACKAGES = {"site-packages", "dist-packages"}
_STANDARD_LIBRARY = Path(getattr(os, "__file__", "")).parent
_IS_COMPILED_BY_NUITKA = "__compiled__" in globals()


class _Stamp(NamedTuple):
    """What tells two versions of a file apart. `st_ctime` does not: uv changes it whenever it makes a hard link."""

    modified_at: float
    size: int
    inode: int


class LoadedFiles:
    """Watches the executable, the user's modules, and one file of each installed package that is loaded.

    A file is first seen some time after Python has read it. So a file that was written between the last look and its
    first one is *suspect*, and counts as changed too. It may also be a module that the tool has just generated.

    Args:
        program: the file that the worker's command runs.
        since: the time of the launch, which stands for the look before the first. With None, no file is suspect.

    Attributes:
        changes: how many looks have found a change.
        changed_at: the monotonic time of the last of them.
        has_certain_change: whether one of them has found more than suspect files.
    """

    def __init__(self, program: Path, since: float | None) -> None:
        self.changes, self.changed_at, self.has_certain_change = 0, -math.inf, False
        self._clock = SystemQueueClock()
        self._looked_at = since
        self._stamps: dict[str, _Stamp | None] = {}
        self._modules: set[str] = set()
        self._folders_of_packages: set[str] = set()
        self._unseen = {str(program)} if _IS_COMPILED_BY_NUITKA else {str(program), sys.executable}
        self.look()

    def watch_installers(self) -> None:
        """From now on, count the installation or removal of any package as a change too."""
        self._unseen |= self._folders_of_packages

    def look(self) -> None:
        """Compare the files with what the last look has found."""
        began_at = self._clock.now().timestamp()
        new, self._unseen = self._unseen.union(self._files_of_new_modules()).difference(self._stamps), set()
        before, self._stamps = self._stamps, {path: _stamp(path) for path in self._stamps}
        is_certain = before != self._stamps
        self._stamps |= {path: _stamp(path) for path in new}
        if is_certain or any(map(self._is_suspect, new)):
            self.changes, self.changed_at = self.changes + 1, self._clock.monotonic()
            self.has_certain_change |= is_certain
        if self._looked_at is not None:
            self._looked_at = began_at

    def _is_suspect(self, path: str) -> bool:
        if (stamp := self._stamps[path]) is None or self._looked_at is None:
            return False
        # A time in the future comes from a clock that is ahead, and says nothing.
        return self._looked_at < stamp.modified_at <= self._clock.now().timestamp()

    def _files_of_new_modules(self) -> Iterator[str]:
        if getattr(sys, "frozen", False) or _IS_COMPILED_BY_NUITKA:
            # The executable stands for the modules, which a one-file build unpacks anew at each start.
            return
        known, self._modules = self._modules, set(sys.modules.copy())
        for name in self._modules - known:
            if (file := _file_of(name)) is None:
                continue
            if folder := next((one for one in file.parents if one.name in _FOLDERS_OF_PACKAGES), None):
                self._folders_of_packages.add(str(folder))
                # An installer writes a whole package anew, so its first file stands for the others.
                if _file_of(name.rpartition(".")[0]) is None:
                    yield str(file)
            elif not file.is_relative_to(_STANDARD_LIBRARY):
                yield str(file)


def _file_of(name: str) -> Path | None:
    """Return the file or the zip archive of a loaded module, or None."""
    module = sys.modules.get(name)
    # A plain `getattr` would load a lazy module.
    loader, file = (inspect.getattr_static(module, one, None) for one in ("__loader__", "__file__"))
    if isinstance(loader, zipimporter):
        file = loader.archive
    # A relative path would lead to another file once a task has changed the current folder.
    return Path(file) if isinstance(file, str) and Path(file).is_absolute() else None


def _stamp(path: str) -> _Stamp | None:
    try:
        status = os.stat(path)  # noqa: PTH116 - this runs before each claim, and a Path takes twice as long
    except OSError:
        return None
    return _Stamp(status.st_mtime, status.st_size, status.st_ino)
