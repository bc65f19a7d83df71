"""What the cache tells the user. The sentences have names from the user's code, and never a value."""

from collections.abc import Sequence

from durable_queue._cache.listings import MOST_FILES
from durable_queue._cache.names import PLURALS
from durable_queue._cache.states import Reason
from durable_queue._core.engine.notices import Notice

NO_RESULT = "no result is stored"

_MOST_NAMES = 3
_KEEP_RESULTS = (
    ' To keep its results, use cache="arguments". Each later edit that matters then needs a higher version=.'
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


def why(reason: Reason, *, shows_files: bool) -> str:
    """Return the clause that says why a call misses."""
    if reason.error is not None:
        return f"its stored result cannot be read ({reason.error})"
    files = reason.files if shows_files else ["a file that it reads"][: len(reason.files)]
    return have_changed([*reason.names, *files] or ["a file"])


def runs_again(function: str, reason: Reason, *, only_some: bool, shows_files: bool) -> str:
    """Return the line before the first call that runs again for a reason that all calls of its function share."""
    start = f"Some calls of {function} run" if only_some else f"{function} runs"
    advice = _KEEP_RESULTS if reason.is_only_code else ""
    cause = ", by an edit or by an update of Python" if reason.is_only_bytecode else ""
    return f"{start} again, because {why(reason, shows_files=shows_files)}{cause}.{advice}"


def own_file_has_changed(function: str, path: str) -> str:
    """Return the line before the first call that runs again because of a file of its own."""
    return f"{function} runs again where a file has changed, beginning with {path}."


def goes_back(function: str, names: Sequence[str], *, only_some: bool) -> str:
    """Return the line for a function that takes results other than those that it has used last."""
    start = f"Some calls of {function} take their" if only_some else f"{function} takes its"
    return (
        f"{start} results from before the change of {listed(names)}. "
        "The effects of those calls, such as writes to a database, are not restored."
    )


# What is not compared


def values_cannot_be_compared(function: str, names: Sequence[str]) -> str:
    """Return why a function is not called, if some of its variables hold an object whose contents cannot be read."""
    return (
        f"the cache cannot compare the contents of {listed(names)}, so it would give old results of {function!r} "
        "after a change. The function was not called. Make the object in a helper with @functools.cache, and call "
        "that helper; or write version=1 in @task, and increase that number after each change of the object"
    )


def result_is_of_earlier_release(names: Sequence[str]) -> Notice:
    """For a result whose release did not know what the call had read."""
    return Notice(
        "cache: earlier release",
        f"{{}} takes a result of an earlier release, which has not compared {listed(names)}; after a change of that, "
        "increase version= in @task, which is 1 by default",
    )


METADATA_IS_NOT_COMPARED = Notice(
    "cache: metadata",
    "{} reads the metadata of its task, which the cache does not compare, so a task with other metadata gets the same "
    "result; pass the value as an argument, or read it in middleware if it is only for the log",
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
HAS_FAILED_PROGRAM = _is_not_stored(
    "a subprocess of the call was killed, or has failed unnoticed",
    "pass check=True, or look at its returncode",
)
FILE_CANNOT_BE_CHECKED = _is_not_stored(
    "it uses a path that cannot be compared",
    f"the usual causes are a pipe, and a folder with more than {MOST_FILES:,} files",
)
CHANGED_FILE_IS_NOT_RETURNED = _is_not_stored(
    "a file among its arguments changed while it ran", "if the function writes that file, return its path"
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


def settings_have_changed(names: Sequence[str]) -> Notice:
    """For settings that the program has changed while a call ran."""
    return Notice(
        "cache: settings",
        f"{have_changed(names)} during a call of {{}}, so its result is not cached; pass the value as an argument",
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

DEPENDENCIES_ARE_NOT_CACHED = Notice(
    "dependencies",
    "a call of {} is not cached, because it reads its dependencies from the context; pass their outputs as arguments",
)
