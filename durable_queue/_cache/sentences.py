"""What the cache tells the user. The sentences have names from the user's code, and never a value."""

from collections.abc import Sequence

from durable_queue._cache.names import PLURALS
from durable_queue._cache.states import Reason
from durable_queue._core.engine.notices import Notice

MOST_GLOBAL_PATHS = 100
"""How many paths a cached function may read from globals. Each call checks them all, and stores their states."""

NO_RESULT = "no result is stored"

_MOST_NAMES = 3
_KEEP_RESULTS = (
    ' To keep its results, use cache="arguments". Each later edit that matters then needs a higher version=.'
)
_OR_VERSION = (
    "or track such changes yourself with version= in @task. version=1 keeps the results so far, and each higher "
    "number runs the calls again"
)


def listed(names: Sequence[str]) -> str:
    """Return some names as a list in a sentence. A long list is shortened."""
    if len(names) > _MOST_NAMES + 1:
        names = [*names[:_MOST_NAMES], f"{len(names) - _MOST_NAMES} more"]
    *first, last = names
    return f"{', '.join(first)} and {last}" if first else last


def have_changed(names: Sequence[str]) -> str:
    """Return the clause that some things have changed."""
    return f"{listed(names)} {'have' if names[1:] or names[0] in PLURALS else 'has'} changed"


def why(reason: Reason, own_files: str = "a file") -> str:
    """Return the clause that says why a call misses."""
    if reason.error is not None:
        return f"its stored result cannot be read ({reason.error})"
    return have_changed(reason.names or [own_files])


def runs_again(function: str, reason: Reason, *, only_some: bool) -> str:
    """Return the line before the first call that runs again for a reason that all calls of its function share."""
    start = f"Some calls of {function} run" if only_some else f"{function} runs"
    advice = _KEEP_RESULTS if reason.is_only_code else ""
    cause = ", by an edit or by an update of Python" if reason.is_only_bytecode else ""
    return f"{start} again, because {why(reason)}{cause}.{advice}"


def goes_back(function: str, names: Sequence[str], *, only_some: bool) -> str:
    """Return the line for a function that takes results other than those that it has used last."""
    start = f"Some calls of {function} take their" if only_some else f"{function} takes its"
    return (
        f"{start} results from before the change of {listed(names)}. "
        "The effects of those calls, such as writes to a database, are not restored."
    )


# What is not compared


def values_are_not_compared(names: Sequence[str]) -> Notice:
    """For variables that hold an object whose contents cannot be read."""
    return Notice(
        "cache: values",
        f"the cache cannot compare the contents of {listed(names)}, and may give old results of {{}} after a change; "
        f"pass what the result depends on as an argument, {_OR_VERSION}",
    )


def modules_are_not_compared(names: Sequence[str]) -> Notice:
    """For modules of the user's that are imported in a function, or used as values."""
    return Notice(
        "cache: modules",
        f"the cache does not notice an edit of {listed(names)}, which {{}} imports inside a function or uses as a "
        f"value; import the module at the top of the file and name the functions that you call, {_OR_VERSION}",
    )


def namespaces_are_not_compared(names: Sequence[str]) -> Notice:
    """For modules of the user's that the code names through a namespace package."""
    return Notice(
        "cache: namespaces",
        f"the cache does not notice an edit of {listed(names)}, which {{}} uses through a folder without __init__.py; "
        f"add an empty __init__.py to that folder, which runs the calls once more, {_OR_VERSION}",
    )


def files_are_not_compared(names: Sequence[str]) -> Notice:
    """For strings in the code or in globals that name a file."""
    return Notice(
        "cache: files",
        f"{{}} has the name of a file in a string ({listed(names)}), and the cache does not notice when that file "
        f"changes; if the function reads the file, put its Path into a global or an argument, {_OR_VERSION}",
    )


def changed_files_are_not_compared(names: Sequence[str]) -> Notice:
    """For paths in globals whose files have changed during a call."""
    return Notice(
        "cache: changed global file",
        f"the file in {listed(names)} changed during a call of {{}}, so the cache does not compare it for that call; "
        "if the function writes that file, return its Path. If it is a log, keep its name in a str. If you have "
        "edited the file, increase version= in @task, which is 1 by default",
    )


METADATA_IS_NOT_COMPARED = Notice(
    "cache: metadata",
    "{} reads the metadata of its task, which the cache does not compare, so a task with other metadata gets the same "
    "result; pass the value as an argument, or read it in middleware if it is only for the log",
)

FILE_NAME_IS_NOT_WATCHED = Notice(
    "file name",
    "a str among the arguments of {} names a file, and the cache will not notice when that file changes; "
    "pass it as a Path",
)


# Returned files

RETURNED_FILE_IS_MISSING = Notice(
    "cache: missing file",
    "{} has returned the Path of a file that does not exist, and the cache keeps that result; raise an exception if "
    "the file could not be written, or return a str if it is only a name",
)


def returned_file_is_changed(writer: str) -> Notice:
    """For a file that one call has returned, and that another call has then changed."""
    return Notice(
        "cache: shared file",
        f"a file that a call of {{}} has returned was then changed by another call of {writer!r}, so the first call "
        "will run again; let each call write a file of its own, or return the data and write it in one uncached task",
    )


# What is not cached


def _is_not_stored(reason: str, way_out: str) -> Notice:
    """The general warning, for the reasons that have none of their own."""
    return Notice(
        "cache: not stored",
        f"the result of a call of {{}} is not cached, because {reason}, so an equal call will run again; {way_out}",
    )


_CACHE_BY = "if a completed call must never be repeated, use cache_by= instead of cache="

HAS_EARLIER_STEPS = _is_not_stored("the call has used the steps of an earlier attempt", _CACHE_BY)
HAS_HANDED_OFF = _is_not_stored("the call has handed its work off", _CACHE_BY)
BEGAN_BEFORE_START = _is_not_stored("the call went to a cluster before this queue was started", _CACHE_BY)
FILE_CANNOT_BE_CHECKED = _is_not_stored(
    "a Path among its arguments or in its result cannot be looked at", "check that path and its permissions"
)

HAS_NEW_TASKS = Notice(
    "cache: new tasks",
    "cache_by does not remember a call of {} that spawns a task or returns an output, so an equal call will repeat its "
    "effect; keep only the effect in this function, and let its caller make the other calls. "
    "If it has no effect of its own, remove its cache_by",
)

EARLIER_VERSIONS_COUNT = Notice(
    "cache: earlier version",
    "{} has migrate=, so it skips the calls that have completed under an earlier version; "
    "if they are meant to run again, let cache_by return another value",
)

PURGE_FORGETS_CALLS = Notice(
    "purge",
    "purge has deleted the cached results of that age. If any of them belonged to {}, which has cache_by, an equal "
    "call runs again; to keep such results, delete completed tasks with retention= instead",
)


def settings_have_changed(names: Sequence[str]) -> Notice:
    """For settings that the program has changed while its queue runs."""
    return Notice(
        "cache: settings",
        f"{have_changed(names)} since the first call of {{}} in this queue, so the cache gives results for the earlier "
        "value and stores no new ones; pass the value as an argument, or stop and start the queue after such a change",
    )


def process_differs(names: Sequence[str]) -> Notice:
    """For a pool process whose code or globals are not those of the queue's process."""
    return Notice(
        "cache: process",
        f"a process that runs {{}} differs from the main process in {listed(names)}, so its results are not cached; "
        "such a process imports the script anew and skips its main block. Pass settings as arguments, and restart the "
        "program after an edit",
    )


HAS_NO_BYTECODE = Notice(
    "cache: bytecode",
    "the calls of {} are not cached, because it is compiled and the cache cannot read its code; "
    'use cache="arguments", and increase version= in @task after each change',
)

TOO_MANY_PATHS = Notice(
    "paths",
    "the calls of {} are not cached, because it reads globals or attributes with more than "
    f"{MOST_GLOBAL_PATHS} paths, which each call would have to check; "
    "pass each call its own files as arguments, or drop cache=True",
)

FOLDER_IS_NOT_CACHED = Notice(
    "folder",
    "a call of {} is not cached, because it takes or returns the path of a folder, or of something else that is not a "
    "file; pass the file that it reads or writes, or drop cache=True",
)

DEPENDENCIES_ARE_NOT_CACHED = Notice(
    "dependencies",
    "a call of {} is not cached, because it reads its dependencies from the context; pass their outputs as arguments",
)

CHANGED_FILE_IS_NOT_RETURNED = Notice(
    "changed file",
    "a call of {} is not cached, because a file among its arguments changed while it ran; if the function writes that "
    "file, return its path",
)
