"""What the cache compares of a call, apart from its files: the name of its entry, and its code."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

import attrs

from durable_queue._caching.entries import Remembered, entry_name
from durable_queue._caching.files import parts_of, paths_among
from durable_queue._engine.task_type import TaskType
from durable_queue._util.facts import facts_text
from durable_queue._util.templates import Results, filled
from durable_queue.tasks import StoredTask

if TYPE_CHECKING:
    from durable_queue._caching.code import Code


@attrs.define(eq=False, repr=False, kw_only=True)
class CachedCall:
    """A task of a cached function.

    Attributes:
        name: that of its entry.
        code: stands for the version, the code and the globals of the function.
        paths: those among its arguments.
        global_paths: those that the function reads from globals.
        folder: the working directory that the name was made in; None if no argument is a relative path.
        stored: what its entry says; None without one, and once it is known not to fit.
    """

    task: StoredTask
    task_type: TaskType
    name: str
    code: str
    paths: Sequence[str]
    global_paths: Sequence[str]
    folder: str | None
    stored: Remembered | None = None


class CachedFunctions:
    """Takes the code and the globals of each function once, when the turn of its first call comes.

    That is after a parent has set a global for its children, and before the function can change one itself.
    """

    def __init__(self) -> None:
        self._codes: dict[TaskType | type, Code] = {}

    def has_taken(self, task_type: TaskType) -> bool:
        """Whether the code and the globals of this function have been taken."""
        return task_type in self._codes

    def call_of(
        self, task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
    ) -> CachedCall:
        """Return the call of a task, given its decoded arguments and the results that are filled into those."""
        given = vars(arguments)
        parameters = task_type.signature.parameters.values() if task_type.signature else ()
        parts = parts_of([*given.values(), *(one.default for one in parameters if one.name not in given)])
        paths = paths_among(parts)
        folder = None if all(map(os.path.isabs, paths)) else os.getcwd()  # noqa: PTH109 - as text
        function = self._code_of(task_type, task_type.handler)
        # An argument may be of a subclass that the function's code never names.
        classes = dict.fromkeys(kind for kind in map(type, parts) if kind.__module__ in function.modules)
        codes = [function, *(self._code_of(kind, kind) for kind in classes)]
        # Without this, each `version` would keep an entry of its own.
        older_version = None if task.payload_version == task_type.version else task.payload_version
        return CachedCall(
            task=task,
            task_type=task_type,
            name=entry_name(task.type, older_version, _payload_of(task, results), folder),
            code=" ".join([str(task_type.version), *sorted(code.digest for code in codes)]),
            paths=paths,
            global_paths=list(dict.fromkeys(path for code in codes for path in code.paths)),
            folder=folder,
        )

    def _code_of(self, key: TaskType | type, source: object) -> Code:
        if key not in self._codes:
            from durable_queue._caching.code import code_of  # noqa: PLC0415 - most programs cache nothing

            self._codes[key] = code_of(source)
        return self._codes[key]


def _payload_of(task: StoredTask, results: Results | None) -> tuple[str | None, str | None]:
    """Return the stored form of the arguments, which is the same for a value and for an output that gives it."""
    if results is None:
        return task.payload_text, task.payload_facts
    data, facts = filled(task.payload_text, task.payload_facts, results)
    return json.dumps(data, separators=(",", ":"), ensure_ascii=False), facts_text(facts)
