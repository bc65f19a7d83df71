"""The files that are no inputs of a call, although it has read them. docs/reference/cache.md sums them up."""

# ruff: noqa: PTH100, PTH109, PTH111, PTH119, PTH120 - a Path may raise for a text that is no name

import os
import re
import sys
from functools import lru_cache
from pathlib import PurePath

from durable_queue._cache.files import is_database
from durable_queue._core.util.lazy_imports import FOLDERS_OF_PACKAGES

_SECRET = re.compile(
    r"\.env(\..*)?|[._]netrc|.*\.pem|(api[-_]?key|cookies|credentials|secrets?|token)(\.\w+)?"
    r"|(.*[-_.](credentials|secret|token)|client_secret.*)\.(json|pickle)",
    re.IGNORECASE,
)
_OF_THE_KERNEL = ("/dev/", "/proc/", "/sys/")
_OF_THE_SYSTEM = (
    *(sys.prefix, sys.base_prefix, os.path.dirname(os.path.dirname(os.path.dirname(__file__)))),
    *(
        "/bin",
        "/etc",
        "/lib",
        "/opt/homebrew",
        "/run",
        "/usr",
        "/var/run",
        "/Library",
        "/System",
        "~/Library",
    ),
    *("%APPDATA%", "%ProgramFiles%", "%SystemRoot%"),
)


def is_secret_file(path: str) -> bool:
    """Whether a file has the name of a log-in, which is renewed without changing any result."""
    return _SECRET.fullmatch(os.path.basename(path)) is not None


def is_log_or_database(path: str) -> bool:
    """Whether a file changes all the time. It counts only if the call is seen to open it."""
    return is_database(path) or path.lower().endswith(".log")


def is_left_out(path: str, *, is_named_by_user: bool) -> bool:
    """Whether a path is no input.

    Args:
        path: that of a file or a folder.
        is_named_by_user: False if a library has looked there, which it mostly does for its own purposes.
    """
    if is_secret_file(path) or (path.startswith(_OF_THE_KERNEL) and not path.startswith("/dev/shm/")):  # noqa: S108
        return True
    if is_named_by_user:
        return False
    folder, name = os.path.split(os.path.abspath(path))
    return name.startswith(".") or _is_of_others(folder, os.getcwd())


def is_left_out_folder(path: str, *, is_named_by_user: bool) -> bool:
    """Whether the files in a folder are no inputs."""
    return is_left_out(os.path.join(path, "any file"), is_named_by_user=is_named_by_user)  # noqa: PTH118


def is_project(folder: str) -> bool:
    """Whether a folder has the working directory or the script in it, and so the state and the outputs of each run."""
    start = os.path.join(os.path.abspath(folder), "")  # noqa: PTH118
    return any(f"{os.path.abspath(one)}{os.sep}".startswith(start) for one in [os.curdir, *sys.path[:1]])


@lru_cache(maxsize=1024)
def _is_of_others(name: str, working_directory: str) -> bool:
    """Whether a folder belongs to Python, a library or the system. The project itself may lie in such a place."""
    folder, here = PurePath(name), PurePath(working_directory)
    for place in (PurePath(os.path.expanduser(os.path.expandvars(one))) for one in _OF_THE_SYSTEM):
        if folder.is_relative_to(place) and not (folder.is_relative_to(here) and here.is_relative_to(place)):
            return True
    return not FOLDERS_OF_PACKAGES.isdisjoint(folder.parts) or any(
        _is_hidden_or_cache(one.name) for one in (folder, *folder.parents) if not here.is_relative_to(one)
    )


def _is_hidden_or_cache(name: str) -> bool:
    return name.startswith(".") or name.lower().rstrip("_s").endswith("cache")
