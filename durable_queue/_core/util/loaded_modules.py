"""The files of loaded modules, and how those of the process pool get to a background worker."""

import inspect
from collections import deque
from pathlib import Path
from typing import NamedTuple
from weakref import WeakKeyDictionary
from zipimport import zipimporter


class LoadedModules(NamedTuple):
    """What a process of the pool has loaded during one call.

    Attributes:
        files: the file of each module, by its name.
        since: the timestamp at which the call began.
    """

    files: dict[str, Path]
    since: float


inboxes: WeakKeyDictionary[object, deque[LoadedModules]] = WeakKeyDictionary()
"""Where each watcher of this process's files gets them. Without a watcher, the pool reports nothing."""


def file_of(module: object) -> Path | None:
    """Return the file or the zip archive of a module, or None."""
    # A plain `getattr` would load a lazy module.
    loader, file = (inspect.getattr_static(module, one, None) for one in ("__loader__", "__file__"))
    if isinstance(loader, zipimporter):
        file = loader.archive
    # A relative path would lead to another file once a task has changed the current folder.
    return Path(file) if isinstance(file, str) and Path(file).is_absolute() else None
