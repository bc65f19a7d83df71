"""Decides which stored result a call may use. If none fits, names the things that have changed.

The functions here look at files, so they may block on a slow disk.
"""

import os
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple

from durable_queue._cache import names
from durable_queue._cache.entries import Result
from durable_queue._cache.files import are_unchanged
lazy from durable_queue._cache.code.code import Code
lazy from durable_queue._cache.code.earlier_releases import EarlierCode

_MOST_NAMES = 100
"""How many names a result stores. Each call of the function has a copy."""


class Reason(NamedTuple):
    """Why a call cannot take a stored result.

    Attributes:
        names: what has changed for all calls of the function; empty if only the call's own files have changed.
        is_only_code: whether ``cache="arguments"`` would ignore all of these.
        is_only_bytecode: whether all of these are functions or classes. A patch release of Python may compile those
            differently, and a result does not say which patch release has computed it.
        error: why a result that is up to date cannot be read; None if there is no such result.
    """

    names: Sequence[str] = ()
    is_only_code: bool = False
    is_only_bytecode: bool = False
    error: str | None = None


class State:
    """All that the result of a call depends on, apart from its arguments and the contents of files.

    The calls of a function share one, unless they leave out other arguments or have arguments of other classes.

    Args:
        codes: that of the function, followed by those of the classes of its arguments.
        version: that of the function.
        left_out: the parameters that get their defaults.
        does_code_decide: False for ``cache="arguments"``.

    Attributes:
        digest: see `Result`.
        inputs: see `Result`.
        code: see `Result`.
        paths: each `Path` that the code reads from globals, with the name of its variable.
        joined_names: see `BlindSpots`.
        file_names: those of `BlindSpots`, together with `joined_names`.
    """

    def __init__(
        self, codes: Sequence[Code], version: int, left_out: Iterable[str], *, does_code_decide: bool
    ) -> None:
        self.codes, self.does_code_decide = codes, does_code_decide
        function, *classes = codes
        self.inputs = {names.VERSION: str(version), **dict(map(function.defaults.__getitem__, left_out))}
        self.inputs |= function.instance
        parts = {name: digest for code in codes for name, digest in code.parts.items()} | function.parts
        self.code = _shortened({name: digest for name, digest in parts.items() if name not in self.inputs})
        self.digest = _digest([str(version), function.digest, *sorted(code.digest for code in classes)])
        self.paths = {path: name for code in codes for path, name in code.paths.items()}
        spots = [code.blind_spots for code in codes]
        self.joined_names = {path: name for one in spots for path, name in one.joined_names.items()}
        self.file_names = self.joined_names | {
            text: name for one in spots for text, name in one.file_names.items()
        }

    @cached_property
    def _earlier(self) -> list[EarlierCode]:
        """Release 0.4.0 has compared the class of an argument only if that was in the function's module."""
        homes = self.codes[0].scope.homes.keys()
        return [
            self.codes[0].earlier,
            *(one.earlier for one in self.codes[1:] if one.scope.homes.keys() & homes),
        ]

    @cached_property
    def _digest_in_0_4_0(self) -> str:
        return " ".join([self.inputs[names.VERSION], *sorted(one.whole for one in self._earlier)])

    def paths_in_0_4_0(self) -> set[str]:
        """Return those of `paths` that release 0.4.0 has seen too."""
        return {path for code in self._earlier for path in code.paths}

    def has_code_of(self, result: Result) -> bool:
        """Whether a result was computed in this very state."""
        return result.digest == (self._digest_in_0_4_0 if result.code is None else self.digest)

    def accepts(self, result: Result) -> bool:
        """Whether a call may take a result whose files are unchanged; no file is looked at."""
        return self.has_code_of(result) or not (self.does_code_decide or self._changed_inputs(result))

    def fitting(self, results: Iterable[Result]) -> list[Result]:
        """Return the results that a call may take, the best one first."""
        found = [
            result
            for result in results
            if self.accepts(result)
            and are_unchanged([*result.own_files, *(result.global_files if self.does_code_decide else ())])
        ]
        return sorted(found, key=lambda result: len(self.differences(result))) if found[1:] else found

    def reason_against(self, results: Sequence[Result]) -> Reason:
        """Return why a call takes none of some results, by the one that differs in the fewest names."""
        # A file that the call returns has been overwritten by the call in another state, which is then the cause.
        usable = [one for one in results if are_unchanged(one.own_files)] if results[1:] else results
        return min(map(self._reason_against, usable or results), key=lambda reason: len(reason.names))

    def _reason_against(self, result: Result) -> Reason:
        if result.folder is not None and result.folder != os.getcwd():  # noqa: PTH109 - as text
            return Reason([names.FOLDER])
        inputs = [] if self.has_code_of(result) else self._changed_inputs(result)
        if not self.does_code_decide:
            return Reason(inputs)
        changed = self.differences(result)
        is_only_bytecode = all(any(name in code.definitions for code in self.codes) for name in changed)
        return Reason(changed, is_only_code=not inputs, is_only_bytecode=is_only_bytecode)

    def differences(self, result: Result) -> list[str]:
        """Return the names of all that has changed since a result was computed, apart from the call's own files."""
        changed = [state.path for state in result.global_files if not are_unchanged([state])]
        files = [f"the file in {self.paths[path]}" for path in changed if path in self.paths]
        return list(dict.fromkeys([*self.differences_of_code(result), *files]))

    def differences_of_code(self, result: Result) -> list[str]:
        """Return those of the `differences` that are no files; no file is looked at."""
        if self.has_code_of(result):
            return []
        inputs = self._changed_inputs(result)
        return list(dict.fromkeys([*inputs, *self._changed_code(result, is_needed=not inputs)]))

    def _changed_inputs(self, result: Result) -> list[str]:
        if result.inputs is not None:
            return _different(self.inputs, result.inputs) + _only_in_one(self.inputs, result.inputs)
        if result.digest.partition(" ")[0] != self.inputs[names.VERSION]:
            return [names.VERSION]
        # A result of 0.4.0 does not show its instance, which may be all that tells it from that of another call.
        return [names.UNKNOWN_CODE] if names.INSTANCE in self.inputs else []

    def _changed_code(self, result: Result, *, is_needed: bool) -> list[str]:
        found = _different(self.code, result.code or {})
        if names.PYTHON in found:
            # All bytecode differs then.
            return [names.PYTHON]
        if found or not is_needed:
            return found
        # A name usually comes or goes through an edit of the function that uses it, which is then named instead.
        return (result.code and _only_in_one(self.code, result.code)) or [names.UNKNOWN_CODE]


def _different(now: Mapping[str, str], then: Mapping[str, str]) -> list[str]:
    return [name for name, digest in now.items() if then.get(name, digest) != digest]


def _only_in_one(now: Mapping[str, str], then: Mapping[str, str]) -> list[str]:
    return [name for name in {**now, **then} if (name in now) != (name in then)]


def _digest(texts: Iterable[str]) -> str:
    return blake2b(" ".join(texts).encode(), digest_size=16).hexdigest()


def _shortened(parts: dict[str, str]) -> dict[str, str]:
    rest = list(islice(parts.values(), _MOST_NAMES, None))
    return dict(islice(parts.items(), _MOST_NAMES)) | ({names.MORE_CODE: _digest(rest)} if rest else {})
