"""All that the cache knows about the code of one function or class, taken at one moment."""

from __future__ import annotations

import os
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from hashlib import sha256
from pathlib import Path
from types import FunctionType

from durable_queue._caching import names
from durable_queue._caching.blind_spots import BlindSpots, blind_spots_of, is_read
from durable_queue._caching.code_definitions import default_of
from durable_queue._caching.code_instructions import changed_names_of
from durable_queue._caching.code_objects import attributes_of, is_a
from durable_queue._caching.earlier import EarlierCode
from durable_queue._caching.files import paths_among
from durable_queue._caching.parts import Kind, Part, Parts
from durable_queue._caching.reach import CONSTRUCTORS, Reach, reach_of
from durable_queue._caching.settings import Settings

PYTHON_VERSION = "{}.{}".format(*sys.version_info)


class Code:
    """What a function depends on besides its arguments. No function of the application is called to find it.

    Args:
        root: the function with its decorators, or the class of an argument.
        defaults: the defaults of the function, by parameter.

    Attributes:
        scope: says which modules count.
        digest: covers the loaded code, and the plain data that it reads. Comments, line numbers and the process do not
            count, but the minor version of Python does.
        parts: a digest for each name that the user knows, nearest first. These only explain a difference in `digest`.
        defaults: by parameter, the name and the digest of its default.
        instance: those of `parts` that are the class and the plain data of a method's instance.
        lasting: those of `parts` that are the same in each process that has imported the same program.
        paths: each `Path` that the code can read, with the name of the variable that has it.
        blind_spots: what is not compared.
        settings: the plain variables that must keep their values for `digest` to stay true.
        instance_settings: those of them that are attributes of the instance.
        earlier: the same code as 0.4.0 saw it. It is taken at once, because a call may change a global.
    """

    def __init__(self, root: object, defaults: Mapping[str, object] | None = None) -> None:
        given = {parameter: default_of(parameter, value) for parameter, value in (defaults or {}).items()}
        parts = Parts(root, given.values())
        found, self.scope = parts.found, parts.scope
        self.digest = _digest([PYTHON_VERSION, parts.whole])
        self.parts = {names.PYTHON: PYTHON_VERSION} | _by_name(found)
        own = {part.name: part.digest for part in reversed(found)}
        self.defaults = {parameter: (one.name, own[one.name]) for parameter, one in given.items()}
        of_instance = [part for part in found if part.kind in (Kind.INSTANCE, Kind.ATTRIBUTE)]
        self.instance = _by_name(part for part in of_instance if _is_plain(part, parts))
        self.earlier = EarlierCode(root)

        functions = [part.variable.value for part in found if _is_function(part)]
        changed = {
            name
            for function in functions
            if self.scope.has_function(function) and function.__name__ not in CONSTRUCTORS
            for name in changed_names_of(function.__code__)
        }
        try:
            reach = reach_of(root, functions, self.scope)
            self.blind_spots = blind_spots_of(parts, reach)
            self.paths = _paths_with_names(reach, found)
            read = [part for part in found if is_read(part, reach)]
            self.settings = Settings((part.variable for part in read), changed)
            self.instance_settings = Settings((one.variable for one in read if one in of_instance), changed)
        except Exception:  # noqa: BLE001 - a global can be anything
            # Its files may have changed, so no other digest is to equal this one.
            self.digest, self.paths = os.urandom(16).hex(), {}
            self.blind_spots = BlindSpots([], [], {})
            self.settings = self.instance_settings = Settings((), ())
        passing = {part.name for part in found if part in of_instance or _is_changed(part, changed)}
        self.lasting = {name: digest for name, digest in self.parts.items() if name not in passing}


def _digest(texts: Iterable[str]) -> str:
    return sha256(" ".join(texts).encode()).hexdigest()[:32]


def _by_name(parts: Iterable[Part]) -> dict[str, str]:
    digests = defaultdict(set)
    for part in parts:
        digests[part.name].add(part.digest)
    return {name: _digest(sorted(found))[:16] for name, found in digests.items()}


def _is_function(part: Part) -> bool:
    return part.kind is Kind.DEFINITION and type(part.variable.value) is FunctionType


def _is_plain(part: Part, parts: Parts) -> bool:
    """Whether a part of the instance is data, and not a client, a logger or the like."""
    value = part.variable.value
    return part.kind is Kind.INSTANCE or not (
        any(one is value for one in part.objects[:1]) and parts.describer.is_opaque(value)
    )


def _is_changed(part: Part, changed: set[str]) -> bool:
    """Whether calls change a part, so that it depends on what the process has run so far."""
    attributes = (name for one in part.objects for name in attributes_of(one))
    return part.kind is not Kind.DEFINITION and not changed.isdisjoint([*part.variable.words, *attributes])


def _paths_with_names(reach: Reach, parts: list[Part]) -> dict[str, str]:
    holders = {id(one): part.name for part in reversed(parts) for one in part.objects if is_a(one, Path)}
    found = {
        text: holders.get(id(held), "a global") for path, held in reach.paths for text in paths_among([path])
    }
    return dict(sorted(found.items()))
