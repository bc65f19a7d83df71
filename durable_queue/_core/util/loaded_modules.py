"""The files of loaded modules, and how those of the process pool get to a background worker."""

import inspect
import sys
from collections import deque
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import NamedTuple
from weakref import WeakKeyDictionary
from zipimport import zipimporter

from durable_queue._core.util.objects import attributes_of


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


def file_name_of(module: object) -> object:
    """Return the ``__file__`` of a module, or None. Python deletes that of the script when the main thread ends."""
    # A plain `getattr` would load a lazy module.
    loader, file = map(attributes_of(module).get, ("__loader__", "__file__"))
    # An interactive session has the loader of its start-up file.
    if isinstance(loader, SourceFileLoader) and loader.name == "__main__" and not hasattr(sys, "ps1"):
        return file or loader.path
    return file


def file_of(module: object) -> Path | None:
    """Return the file or the zip archive of a module, or None."""
    loader = inspect.getattr_static(module, "__loader__", None)
    file = loader.archive if isinstance(loader, zipimporter) else file_name_of(module)
    # A relative path would lead to another file once a task has changed the current folder.
    return Path(file) if isinstance(file, str) and Path(file).is_absolute() else None
