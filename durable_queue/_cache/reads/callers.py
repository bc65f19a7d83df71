"""Tells from the stack who has caused an event: the user's code, a library, or Python for its own purposes."""

from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import islice
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, MethodType
from typing import Any, Literal

from durable_queue._cache.code.changes import memoized_code, stores_something
from durable_queue._cache.code.code import Code
from durable_queue._cache.code.library_names import OUR_PACKAGES
from durable_queue._cache.code.reach import CONSTRUCTORS
from durable_queue._cache.reads.words import Words
from durable_queue._core.util.objects import (
    attributes_of,
    is_a,
    is_standard,
    items_of,
    module_name,
    module_of,
)

_Author = Literal["user", "library", "python"]

_PASS_NAMES_ON = {
    *("genericpath", "glob", "os", "pathlib", "asyncio", "concurrent", "threading"),
    *("bz2", "compression", "gzip", "lzma", "tarfile", "zipfile"),
    *("codecs", "configparser", "fileinput", "wave", "xml"),
}
"""These modules open only what their caller has named."""

_READ_SOURCE = {"linecache", "importlib.metadata"}
"""What these modules read is no input. A logged traceback, for example, reads the script."""

_OF_THE_QUEUE = ("durable_queue._core.engine.handlers.", "durable_queue_sqlite.")

_MOST_CONSTANTS = 1000

IMPORTER = "importlib._bootstrap_external"


class Function:
    """What all observations of one cached function share.

    Args:
        name: that of its task type.
        codes: that of the function, followed by those of the classes of its arguments.

    Attributes:
        bytecode: that of the user's functions which it may call.
        modules: the files of the modules that its digest covers as a whole.
        imported: the files of those that its calls have imported by a computed name.
        reached: the ids of its functions' code and of the objects in its globals.
    """

    def __init__(self, name: str, codes: Sequence[Code]) -> None:
        self.name, self.scope = name, codes[0].scope
        # The codes keep the objects alive whose ids are used.
        self._codes = codes
        self.bytecode = [function.__code__ for code in codes for function in code.functions]
        self.modules = {file for code in codes for file in code.modules.values()}
        self.reached = {id(one) for one in self.bytecode} | {
            id(one) for code in codes for one in code.objects
        }
        self.imported: set[str] = set()
        self._may_keep: dict[CodeType, bool] = {}
        self._memoized = {one for code in codes for one in code.memoized}

    @cached_property
    def literals(self) -> Words:
        """The strings in its code and its globals, which may be in the name of a file whatever the arguments are."""
        return Words.among(one for code in self._codes for one in code.constants if type(one) is str)

    @cached_property
    def constants(self) -> Words:
        """The `literals`, and the strings in its global collections."""
        return Words.among(one for code in self._codes for one in _texts_among(code.constants))

    def is_library(self, module: str) -> bool:
        """Whether the module with this name is an installed library."""
        is_ours = module.partition(".")[0] in OUR_PACKAGES
        return not (is_ours or is_standard(module) or module in self.scope)

    def author_of(self, frame: FrameType) -> _Author:
        """Return who has written the code of a frame. This library counts as a part of Python."""
        if self.scope.has_globals(frame.f_globals):
            return "user"
        return "library" if self.is_library(module_of_frame(frame)) else "python"

    def may_keep(self, frame: FrameType, author: _Author) -> bool:
        """Whether the function of a frame is memoized, or is the user's and stores something outside itself."""
        code = frame.f_code
        if (known := self._may_keep.get(code)) is None:
            # `functools.cache` has no frame of its own.
            is_memoized = code in self._memoized or memoized_code(frame.f_globals.get(code.co_name)) is code
            stores = author == "user" and code.co_name not in CONSTRUCTORS and stores_something(code)
            known = self._may_keep[code] = stores or (is_memoized and author != "python")
        return known


class Callers:
    """The frames of one event, from the innermost one to the cached function.

    Args:
        function: that function.
        frame: the innermost one.
    """

    def __init__(self, function: Function, frame: FrameType | None) -> None:
        self._function = function
        self._innermost = frame

    @cached_property
    def frames(self) -> list[FrameType]:
        """The frames. Many events do not need them."""
        frames, frame = [], self._innermost
        if frame is not None and type(open) is FunctionType and frame.f_code is open.__code__:
            # A tool has wrapped `open`, and only passes the name on.
            frame = frame.f_back
        while frame is not None and not _is_outside_call(frame):
            frames.append(frame)
            frame = frame.f_back
        return frames

    @cached_property
    def modules(self) -> list[str]:
        """The module of each frame."""
        return list(map(module_of_frame, self.frames))

    @cached_property
    def _authors(self) -> list[_Author]:
        return list(map(self._function.author_of, self.frames))

    @property
    def is_named_by_user(self) -> bool:
        """Whether the user's own code has given the name of the file."""
        for module, author in zip(self.modules, self._authors, strict=True):
            if author == "user" or module.partition(".")[0] not in _PASS_NAMES_ON:
                return author == "user"
        return True

    @property
    def is_for_python(self) -> bool:
        """Whether Python reads source code to show it, or a library is being imported."""
        is_in_import = any(
            frame.f_code.co_name == "<module>" and author != "user"
            for frame, author in zip(self.frames, self._authors, strict=True)
        )
        return is_in_import or not _READ_SOURCE.isdisjoint(self.modules)

    @property
    def is_by_library(self) -> bool:
        """Whether a library has caused the event, perhaps through the standard library."""
        return next((author for author in self._authors if author != "python"), None) == "library"

    @property
    def is_by_queue(self) -> bool:
        """Whether this library has caused the event for its own purposes, as `TaskContext.popen` does for its locks."""
        first = next(
            (module for module in self.modules if not is_standard(module) or module == "__main__"), ""
        )
        return first.startswith(_OF_THE_QUEUE)

    def code_of_user(self) -> Iterator[CodeType]:
        """Yield the code of the user's frames."""
        return (
            frame.f_code for frame, author in zip(self.frames, self._authors, strict=True) if author == "user"
        )

    def keepers(self) -> Iterator[tuple[object, str]]:
        """Yield whatever may keep what is being read for a later call, each with the file of its code."""
        has_object = False
        for frame, author, module in zip(self.frames, self._authors, self.modules, strict=True):
            code = frame.f_code
            if module == IMPORTER and code.co_name == "exec_module":
                # A module keeps its loader alive.
                loader = frame.f_locals["self"]
                yield loader, attributes_of(loader).get("path", "")
            elif self._function.may_keep(frame, author):
                yield code, code.co_filename
            elif code.co_varnames[:1] == ("self",) and (author == "library" or module == "functools"):
                # The innermost object does the loading. One further out matters if other functions reach it.
                owner = frame.f_locals.get("self")
                if not has_object or id(owner) in self._function.reached:
                    yield owner, code.co_filename
                has_object = True


def _texts_among(values: list[object]) -> Iterator[str]:
    """Yield the strings among some values and in their collections. No code of the application runs for that."""
    for value in islice(values, _MOST_CONSTANTS):
        if type(value) is str:
            yield value
        yield from (one for one in items_of(value)[:_MOST_CONSTANTS] if type(one) is str)


def module_of_callable(function: Any) -> str:
    """Return the module of whatever is called, without running any of its code."""
    function = function.__func__ if type(function) is MethodType else function
    if type(function) is FunctionType:
        return module_name(function.__globals__.get("__name__"))
    if (
        type(function) is BuiltinFunctionType
        and function.__module__ is None
        and function.__self__ is not None
    ):
        return module_of(type(function.__self__))
    if type(function) is BuiltinFunctionType:
        return module_name(function.__module__)
    return module_of(function if is_a(function, type) else type(function))


def module_of_frame(frame: FrameType) -> str:
    """Return the name of the module whose code a frame runs."""
    return module_name(frame.f_globals.get("__name__"))


def _is_outside_call(frame: FrameType) -> bool:
    return module_of_frame(frame).startswith(("durable_queue._core.engine.attempts.", "asyncio.events")) or (
        frame.f_code.co_name == "call_handler"
    )
