"""All that the cache knows about the code of one function or class, taken at one moment."""

import logging
import os
from collections.abc import Iterable, Mapping
from functools import cached_property
from types import CodeType, FunctionType, ModuleType

from durable_queue._cache import names
from durable_queue._cache.code import named_files
from durable_queue._cache.code.blanks import parts_of_function
from durable_queue._cache.code.cached_parts import CachedParts
from durable_queue._cache.code.changes import memoized_code, stores_something
from durable_queue._cache.code.definitions import default_of
from durable_queue._cache.code.earlier_releases import EarlierCode, PartsOf090
from durable_queue._cache.code.loaded_files import (
    digest_of_module,
    digest_of_source_file,
    files_of_modules,
    modules_imported_by,
)
from durable_queue._cache.code.opaque import has_uncompared_data, opaque_objects_in, source_of
from durable_queue._cache.code.parts import (
    PYTHON_VERSION,
    Kind,
    Part,
    Parts,
    digest_of_texts,
    digests_by_name,
)
from durable_queue._cache.code.reach import Reach, reach_of
from durable_queue._cache.code.settings import Settings
from durable_queue._cache.code.variables import Place, Variable
from durable_queue._core.util.objects import attributes_of, is_a, loaded, module_name

logger = logging.getLogger("durable_queue")

_LARGE = 20_000
"""The `Part.size` from which one more digest takes a noticeable time."""

_TIMES = {"st_mtime", "st_mtime_ns", "st_ctime", "st_ctime_ns", "st_birthtime", "getmtime", "getctime"}


class Digests:
    """The digests of a function, as one release takes them.

    Args:
        parts: those of the function.
        defaults: the defaults among them, by parameter.
        files: by name, the digests of the files that stand for a module or an object.

    Attributes:
        digest: covers the loaded code, and the plain data that it reads. Comments, line numbers and the process do not
            count. The minor version of Python does, and so does a patch release that changes the bytecode.
        parts: a digest for each name that the user knows, nearest first. These only explain a difference in `digest`.
        defaults: by parameter, the name and the digest of its default.
        instance: those of `parts` that are the class and the plain data of a method's instance.
    """

    def __init__(self, parts: Parts, defaults: Mapping[str, Variable], files: Mapping[str, str]) -> None:
        self.digest = digest_of_texts([PYTHON_VERSION, parts.whole, *files.values()])
        self.parts = {names.PYTHON: PYTHON_VERSION} | digests_by_name(parts.found) | dict(files)
        first_digests = {part.name: part.digest for part in reversed(parts.found)}
        self.defaults = {
            parameter: (one.name, first_digests[one.name]) for parameter, one in defaults.items()
        }
        self.instance = digests_by_name(part for part in parts.found if _is_data_of_instance(part, parts))


class Code:
    """What a function depends on besides its arguments. No function of the application is called to find it.

    Args:
        root: the function with its decorators, or the class of an argument.
        defaults: the defaults of the function, by parameter.
        blanks: see `parts_of_function`.

    Attributes:
        scope: says which modules count.
        digests: as this release takes them.
        functions: those of the user that count.
        paths: each `Path` that the code can read, with the name of the variable that has it.
        file_names: the strings in the code and its globals that may name a file which a call is not seen to read.
        constants: the strings in the code, and the values of the variables that it does not change.
        modules: by name, the files of the user's modules that count as a whole.
        uncompared: the variables that hold an object whose contents cannot be read.
        reads_times: whether the code asks when a file was changed, so that equal contents are not enough.
        slots: the variables that its calls fill.
        settings: the variables that must keep their values for `digests` to stay true.
    """

    def __init__(
        self,
        root: object,
        defaults: Mapping[str, object] | None = None,
        blanks: dict[Place, object] | None = None,
    ) -> None:
        self._root, self._blanks = root, {} if blanks is None else blanks
        self._defaults = {name: default_of(name, value) for name, value in (defaults or {}).items()}
        parts, self.slots = parts_of_function(CachedParts, root, self._defaults.values(), self._blanks)
        self._parts = parts
        self.scope = parts.scope
        self.functions = list(filter(parts.scope.has_function, parts.functions))
        self.paths: dict[str, str] = {}
        self.file_names: list[str] = []
        self.constants: list[object] = []
        self.modules: dict[str, str] = {}
        self.uncompared: list[Part] = []
        self.reads_times = False
        self.settings = Settings((), parts)
        self._reach = Reach([], [], set())
        try:
            files = self._follow_reach()
        except Exception:  # a global can be anything
            logger.debug("the cache cannot search the globals of a function", exc_info=True)
            # Its files may have changed, so no other digest is to equal this one.
            files = {names.UNKNOWN_CODE: os.urandom(8).hex()}
        self.digests = Digests(parts, self._defaults, files)

    def _follow_reach(self) -> dict[str, str]:
        """Set the attributes that count only what the code can reach, and return `files` for `Digests`."""
        parts = self._parts
        self._reach = reach = reach_of(self._root, parts.functions, parts.scope)
        read = _read_variables(parts, reach)
        steady = [part for part in read if not part.is_changed_by(parts.changes)]
        self.settings = Settings(steady, parts)
        self.constants = [*named_files.texts_in(reach.functions, ()), *(one.variable.value for one in steady)]
        self.uncompared = [part for part in read if has_uncompared_data(part, parts)]
        self.reads_times = not _TIMES.isdisjoint(reach.words)
        self.paths = named_files.paths_in_globals(reach, parts.found)
        # Any other function opens its files during the call, where that is seen.
        loaders = [
            one for one in reach.functions if one.__code__ in self.memoized or stores_something(one.__code__)
        ]
        seen = named_files.opened_at_once(set(reach.functions).difference(loaders), read)
        self.file_names = [text for text in self.all_file_names() if text not in seen]
        self.file_names += self.files_in_folders(loaders)
        held = (attributes_of(one) for part in read for one in part.objects if is_a(one, ModuleType))
        as_values = (module_name(one.get("__name__")) for one in held if parts.scope.has_globals(one))
        inside = (name for function in reach.functions for name in modules_imported_by(function))
        self.modules = files_of_modules([*as_values, *inside], parts.scope)
        files = {f"the module {name}": digest_of_module(name, file) for name, file in self.modules.items()}
        templates = loaded("jinja2.environment.Template")
        for part in steady:
            loaded_ones = [
                *opaque_objects_in(part, parts),
                *(one for one in part.objects if is_a(one, templates)),
            ]
            sources = [(source_of(one), one) for one in loaded_ones]
            if digests := [digest_of_source_file(file, one) for file, one in sources if file]:
                files[f"the file of {part.name}"] = digest_of_texts(digests)
        return files

    def all_file_names(self) -> list[str]:
        """Return the strings in the code and its globals that may name a file as they stand."""
        variables = _read_variables(self._parts, self._reach)
        return named_files.file_names_among(named_files.texts_in(self._reach.functions, variables))

    def files_in_folders(self, functions: list[FunctionType] | None = None) -> list[str]:
        """Return the files that the strings of some functions, or of all, name together with a folder."""
        functions = self._reach.functions if functions is None else functions
        words = {word for function in functions for word in function.__code__.co_names}
        variables = [
            one for one in _read_variables(self._parts, self._reach) if one.variable.words[-1] in words
        ]
        return named_files.files_in_folders(named_files.texts_in(functions, variables), functions, self.paths)

    @cached_property
    def objects(self) -> list[object]:
        """The objects that its variables hold at any depth, apart from plain collections."""
        return [one for part in [*self._parts.found, *self._parts.replaced] for one in part.objects]

    @cached_property
    def memoized(self) -> set[CodeType]:
        """The code of its helpers that have a decorator such as `functools.cache`."""
        return set(filter(None, map(memoized_code, [*self.objects, *self._parts.functions])))

    @cached_property
    def definitions(self) -> set[str]:
        """The names of those parts that are functions or classes."""
        return {part.name for part in self._parts.found if part.kind is Kind.DEFINITION}

    @cached_property
    def same_in_each_process(self) -> dict[str, str]:
        """The digests of the parts that must be equal in all processes which have imported the same program.

        The instance of a method is left out because it travels with each call, and so is whatever calls change. Whether
        a lazy import is still lazy depends on what else the process has done.
        """
        parts = self._parts
        varying = {
            part.name
            for part in parts.found
            if part.is_of_instance or part.is_changed_by(parts.changes) or part.variable.is_unloaded
        }
        return digests_by_name(part for part in parts.found if part.name not in varying)

    # What earlier releases saw

    def take_earlier_digests(self) -> None:
        """Take them before a call can change a global, unless that would be slow or would load a library."""
        found = self._parts.found
        if sum(part.size for part in found) < _LARGE and not self.scope.has_met_unloaded:
            _ = self.digests_in_0_9_0, self.in_0_4_0

    @cached_property
    def _parts_in_0_9_0(self) -> Parts:
        return parts_of_function(PartsOf090, self._root, self._defaults.values(), self._blanks)[0]

    @cached_property
    def digests_in_0_9_0(self) -> Digests:
        """As the releases from 0.5.0 to 0.9.0 took them."""
        return Digests(self._parts_in_0_9_0, self._defaults, {})

    @cached_property
    def uncompared_in_0_9_0(self) -> list[Part]:
        """What `uncompared` was in those releases."""
        parts = self._parts_in_0_9_0
        return [part for part in _read_variables(parts, self._reach) if has_uncompared_data(part, parts)]

    def new_since_0_9_0(self) -> list[str]:
        """Return the modules and the functions that count now, and that those releases did not see."""
        earlier = self.digests_in_0_9_0.parts
        functions = sorted(name for name in self.definitions if name not in earlier)
        return [*(f"the module {name}" for name in self.modules), *functions]

    @cached_property
    def in_0_4_0(self) -> EarlierCode:
        """The same code as 0.4.0 saw it."""
        return EarlierCode(self._root)


def _read_variables(parts: Parts, reach: Reach) -> list[Part]:
    """Return the parts that are variables which the program sets, and which the code names."""
    variables: Iterable[Part] = (part for part in parts.found if part.variable.read_again is not None)
    return [
        part
        for part in variables
        if part.variable.words and (part.kind is Kind.VARIABLE or part.variable.words[-1] in reach.words)
    ]


def _is_data_of_instance(part: Part, parts: Parts) -> bool:
    """Whether a part is the instance, or one of its attributes that is no client, logger or the like."""
    return part.kind is Kind.INSTANCE or (part.kind is Kind.ATTRIBUTE and not parts.is_opaque(part))
