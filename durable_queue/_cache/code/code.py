"""All that the cache knows about the code of one function or class, taken at one moment."""

import logging
import os
from collections.abc import Iterable, Mapping
from functools import cached_property
from pathlib import Path

from durable_queue._cache import names
from durable_queue._cache.code.blanks import parts_of_function
from durable_queue._cache.code.blind_spots import BlindSpots, blind_spots_of, is_read
from durable_queue._cache.code.changes import Changes
from durable_queue._cache.code.definitions import default_of
from durable_queue._cache.code.earlier_releases import EarlierCode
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
from durable_queue._cache.code.variables import Place
from durable_queue._core.util.held_paths import paths_among
from durable_queue._core.util.objects import is_a

logger = logging.getLogger("durable_queue")

_LARGE = 20_000
"""The `Part.size` from which one more digest takes a noticeable time."""


class Code:
    """What a function depends on besides its arguments. No function of the application is called to find it.

    Args:
        root: the function with its decorators, or the class of an argument.
        defaults: the defaults of the function, by parameter.
        blanks: see `parts_of_function`.

    Attributes:
        scope: says which modules count.
        digest: covers the loaded code, and the plain data that it reads. Comments, line numbers and the process do not
            count. The minor version of Python does, and so does a patch release that changes the bytecode.
        parts: a digest for each name that the user knows, nearest first. These only explain a difference in `digest`.
        defaults: by parameter, the name and the digest of its default.
        instance: those of `parts` that are the class and the plain data of a method's instance.
        paths: each `Path` that the code can read, with the name of the variable that has it.
        blind_spots: what is not compared.
        settings: the variables that must keep their values for `digest` to stay true.
    """

    def __init__(
        self,
        root: object,
        defaults: Mapping[str, object] | None = None,
        blanks: dict[Place, object] | None = None,
    ) -> None:
        given = {parameter: default_of(parameter, value) for parameter, value in (defaults or {}).items()}
        parts = parts_of_function(root, given.values(), {} if blanks is None else blanks)
        self.scope = parts.scope
        self.digest = digest_of_texts([PYTHON_VERSION, parts.whole])
        self.parts = {names.PYTHON: PYTHON_VERSION} | digests_by_name(parts.found)
        first_digests = {part.name: part.digest for part in reversed(parts.found)}
        self.defaults = {parameter: (one.name, first_digests[one.name]) for parameter, one in given.items()}
        self.instance = digests_by_name(part for part in parts.found if _is_data_of_instance(part, parts))
        self._root, self._parts = root, parts
        # A call may change a global, so this is taken now unless it would be slow.
        self._earlier = EarlierCode(root) if sum(part.size for part in parts.found) < _LARGE else None
        self.paths: dict[str, str] = {}
        try:
            self._follow_reach(root, parts)
        except Exception:  # a global can be anything
            logger.debug("the cache cannot search the globals of a function", exc_info=True)
            # Its files may have changed, so no other digest is to equal this one.
            self.digest = os.urandom(16).hex()
            self.blind_spots, self.settings = BlindSpots([], [], [], [], {}, {}), Settings((), parts)

    @cached_property
    def definitions(self) -> set[str]:
        """The names of those `parts` that are functions or classes."""
        return {part.name for part in self._parts.found if part.kind is Kind.DEFINITION}

    @cached_property
    def same_in_each_process(self) -> dict[str, str]:
        """The digests of the parts that must be equal in all processes. Only a function in a pool needs them."""
        return _same_in_each_process(self._parts)

    @property
    def earlier(self) -> EarlierCode:
        """The same code as 0.4.0 saw it."""
        self._earlier = self._earlier or EarlierCode(self._root)
        return self._earlier

    def _follow_reach(self, root: object, parts: Parts) -> None:
        """Set the attributes that count only what the code can reach, and not every attribute of its objects."""
        reach = reach_of(root, parts.functions, parts.scope)
        self.paths = _paths_with_names(reach, parts.found)
        self.blind_spots = blind_spots_of(parts, reach)
        read = (part for part in parts.found if is_read(part, reach))
        self.settings = Settings((part for part in read if not part.is_changed_by(parts.changes)), parts)


def same_in_each_process(function: object) -> dict[str, str]:
    """Return those of `Code.parts` that must be equal in all processes which have imported the same program.

    The instance of a method is left out because it travels with each call, and so is whatever calls change.
    """
    return _same_in_each_process(parts_of_function(function, (), {}))


def _same_in_each_process(parts: Parts) -> dict[str, str]:
    varying = {part.name for part in parts.found if part.is_of_instance or part.is_changed_by(parts.changes)}
    return digests_by_name(part for part in parts.found if part.name not in varying)


def changes_by(functions: Iterable[object]) -> Changes:
    """Return what some functions and their helpers change."""
    return Changes(code for function in functions for code in Parts(function).own_code)


def _is_data_of_instance(part: Part, parts: Parts) -> bool:
    """Whether a part is the instance, or one of its attributes that is no client, logger or the like."""
    return part.kind is Kind.INSTANCE or (part.kind is Kind.ATTRIBUTE and not parts.is_opaque(part))


def _paths_with_names(reach: Reach, parts: list[Part]) -> dict[str, str]:
    holders = {id(one): part.name for part in reversed(parts) for one in part.objects if is_a(one, Path)}
    found = {
        text: holders.get(id(held), "a global") for path, held in reach.paths for text in paths_among([path])
    }
    return dict(sorted(found.items()))
