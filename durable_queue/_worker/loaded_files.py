"""The files that a worker was loaded from, and whether they have changed since (S13.21)."""

import math
import os
import sys
import tempfile
from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from durable_queue._core.clock import SystemQueueClock
from durable_queue._core.util.lazy_imports import FOLDERS_OF_PACKAGES
from durable_queue._core.util.loaded_modules import LoadedModules, file_of, inboxes
from durable_queue._worker.record import Stamp, stamp_of

_STANDARD_LIBRARY = Path(getattr(os, "__file__", "")).parent
_IS_COMPILED_BY_NUITKA = "__compiled__" in globals()


class LoadedFiles:
    """Watches the executable, the user's modules, and one file and the ``RECORD`` of each loaded package.

    A file is first seen some time after Python has read it. So a file that was written between the last look and its
    first one is *suspect*, and counts as changed too. It may also be a module that the tool has just generated.

    The modules of the process pool count too. A process reports them at the end of the call that has loaded them, so
    they are suspect if they were written since that call began.

    Args:
        programs: the files that the worker's command runs.
        launched_at: the time of the launch, which stands for the look before the first.
        has_suspects: whether a file can be suspect.

    Attributes:
        changes: how many looks have found a change.
        changed_at: the monotonic time of the last of them.
        has_certain_change: whether one of them has found more than suspect files.
        unchanged_at: when the last look before the first change began, as a timestamp. The time of a file cannot date
            a change, because an installer may keep an old one.
        first_stamps: the stamp that each file had when it was first seen, by path.
        essentials: the paths of the programs and the script, without which the command cannot start.
    """

    def __init__(self, programs: Collection[str], launched_at: float, *, has_suspects: bool = True) -> None:
        self.changes, self.changed_at, self.has_certain_change = 0, -math.inf, False
        self._clock = SystemQueueClock()
        self.unchanged_at = self._launched_at = self._looked_at = launched_at
        self._has_suspects = has_suspects
        self.first_stamps: dict[str, Stamp | None] = {}
        self._stamps: dict[str, Stamp | None] = {}
        self._modules: set[str] = set()
        self._modules_of_pool: set[str] = set()
        self._inbox = inboxes[self] = deque[LoadedModules]()
        self._folders_of_packages: set[str] = set()
        self._records: set[str] = set()
        # The worker may not find the first word of its command, although the caller has found it.
        self.essentials = sorted({*filter(stamp_of, programs), *_own_files()})
        self._unseen = {*programs, *self.essentials}
        self.look()

    @property
    def are_missing(self) -> bool:
        """Whether the last look has missed a file that the old code may need."""
        needed = (path for path, stamp in self.first_stamps.items() if stamp and path not in self._records)
        return any(self._stamps[path] is None for path in (*needed, *self.essentials))

    def watch_installers(self) -> None:
        """From now on, count the installation or removal of any package as a change too."""
        self._unseen |= self._folders_of_packages

    def look(self) -> None:
        """Compare the files with what the last look has found."""
        began_at = self._clock.now().timestamp()
        reports = [self._inbox.popleft() for _ in range(len(self._inbox))]
        new = self._unseen.union(self._files_of_new_modules(reports)).difference(self._stamps)
        self._unseen = set()
        before, self._stamps = self._stamps, {path: stamp_of(path) for path in self._stamps}
        is_certain = before != self._stamps
        for path in new:
            self.first_stamps[path] = self._stamps[path] = stamp_of(path)
            # An upgrade may have deleted the release while this process was starting.
            is_certain |= self._stamps[path] is None and path in self.essentials
        first_reads = [(path, self._looked_at) for path in new]
        # Also a file that is known. Another process may have read it after the edit, and have reported first.
        first_reads += [(str(file), report.since) for report in reports for file in report.files.values()]
        if is_certain or any(self._is_suspect(path, since) for path, since in first_reads):
            self.changes, self.changed_at = self.changes + 1, self._clock.monotonic()
            self.has_certain_change |= is_certain
        self._looked_at = began_at
        if not self.changes:
            self.unchanged_at = began_at

    def _is_suspect(self, path: str, since: float) -> bool:
        if (stamp := self._stamps.get(path)) is None or not self._has_suspects:
            return False
        # A time in the future comes from a clock that is ahead, and says nothing.
        return since < stamp.modified_at <= self._clock.now().timestamp()

    def _files_of_new_modules(self, reports: Sequence[LoadedModules]) -> Iterator[str]:
        if _is_frozen():
            return
        known, self._modules = self._modules, set(sys.modules.copy())
        yield from self._files_to_watch(
            {name: file for name in self._modules - known if (file := _file_of(name))}
        )
        for report in reports:
            # Each process reports the same packages, and to find their records is slow.
            names = report.files.keys() - self._modules - self._modules_of_pool
            self._modules_of_pool |= names
            yield from self._files_to_watch({name: report.files[name] for name in names})

    def _files_to_watch(self, modules: Mapping[str, Path]) -> Iterator[str]:
        installed: defaultdict[Path, list[Path]] = defaultdict(list)
        for name, file in modules.items():
            if folder := next((one for one in file.parents if one.name in FOLDERS_OF_PACKAGES), None):
                self._folders_of_packages.add(str(folder))
                # The first file shows whether the package is there, and stands for one that has no RECORD.
                parent = name.rpartition(".")[0]
                if parent not in modules and _file_of(parent) is None:
                    installed[folder].append(file)
                    yield str(file)
            elif not (file.is_relative_to(_STANDARD_LIBRARY) or _is_generated(file, self._launched_at)):
                yield str(file)
        for folder, files in installed.items():
            records = _records_of(files, folder)
            self._records.update(records)
            yield from records


def _is_frozen() -> bool:
    """Whether the executable stands for the modules, which a one-file build unpacks anew at each start."""
    return getattr(sys, "frozen", False) or _IS_COMPILED_BY_NUITKA


def _own_files() -> Iterator[str]:
    """Yield the executable and the script of this process, as far as it has them."""
    if sys.executable and not _IS_COMPILED_BY_NUITKA:
        yield sys.executable
    if not _is_frozen() and (script := _file_of("__main__")):
        yield str(script)


def _records_of(files: Collection[Path], folder: Path) -> list[str]:
    """Return each ``RECORD`` that lists one of these files. An installer may keep the other files that are equal."""
    names, records = {os.fsencode(file.relative_to(folder).as_posix()) for file in files}, []
    for record in folder.glob("*.dist-info/RECORD"):
        with suppress(OSError):
            if not names.isdisjoint(line.partition(b",")[0] for line in record.read_bytes().splitlines()):
                records.append(str(record))
    return records


def _is_generated(file: Path, since: float) -> bool:
    """Whether a module was written into the temporary folder since a timestamp, and is no part of the tool."""
    with suppress(OSError):
        if file.stat().st_mtime <= since:
            return False
        temporary, folder = Path(tempfile.gettempdir()).resolve(), file.resolve().parent
        if not folder.is_relative_to(temporary):
            return False
        if (script := _file_of("__main__")) is None:
            return True
        # A tool that is being tried out often lies there itself.
        home = script.resolve().parent
        return folder != home if temporary.is_relative_to(home) else not folder.is_relative_to(home)
    return False


def _file_of(name: str) -> Path | None:
    """Return the file or the zip archive of a loaded module, or None."""
    return file_of(sys.modules.get(name))
