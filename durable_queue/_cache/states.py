"""Decides which stored result a call may use. If none fits, names the things that have changed.

The functions here look at files, so they may block on a slow disk.
"""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple

from durable_queue._cache import names
from durable_queue._cache.entries import Result
from durable_queue._cache.files import FileState, is_unchanged
from durable_queue._cache.listings import Listing, is_current
lazy from durable_queue._cache.code.code import Code, Digests
lazy from durable_queue._cache.code.earlier_releases import EarlierCode

THIS_PROCESS = os.urandom(8).hex()

_MOST_NAMES = 100
"""How many names a result stores. Each call of the function has a copy."""


class Reason(NamedTuple):
    """Why a call cannot take a stored result.

    Attributes:
        names: what has changed for all calls of the function, by its name in the code.
        files: the other changed files whose names come from no argument. Such a name may still be the user's data.
        own_file: a changed file whose name comes from the arguments or the result, if nothing else has changed.
        is_only_code: whether ``cache="arguments"`` would ignore all of these.
        is_only_bytecode: whether all of these are functions or classes. A patch release of Python may compile those
            differently, and a result does not say which patch release has computed it.
        error: why a result that is up to date cannot be read; None if there is no such result.
    """

    names: Sequence[str] = ()
    files: Sequence[str] = ()
    own_file: str | None = None
    is_only_code: bool = False
    is_only_bytecode: bool = False
    error: str | None = None


class Version(NamedTuple):
    """The fields of a `Result` that stand for its code and its globals."""

    digest: str
    inputs: dict[str, str]
    code: dict[str, str]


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
        file_names: the strings in the code that may name a file.
        uncompared: the names of the variables that count, and whose contents cannot be read.
        is_dropped: whether a setting has changed since, so that no further call may be looked up in this state.
    """

    is_dropped = False

    def __init__(
        self, codes: Sequence[Code], version: int, left_out: Iterable[str], *, does_code_decide: bool
    ) -> None:
        self.codes, self.does_code_decide = codes, does_code_decide
        self._version, self._left_out = str(version), tuple(left_out)
        self.digest, self.inputs, self.code = self.version = self._version_of(
            [code.digests for code in codes]
        )
        self.paths = {path: name for code in codes for path, name in code.paths.items()}
        self.file_names = list(dict.fromkeys(text for code in codes for text in code.file_names))
        uncompared = (part for code in codes for part in code.uncompared)
        self.uncompared = list(
            dict.fromkeys(one.name for one in uncompared if does_code_decide or one.is_of_instance)
        )
        self._reads_times = any(code.reads_times for code in codes)

    def _version_of(self, digests: Sequence[Digests]) -> Version:
        function, *classes = digests
        inputs = {names.VERSION: self._version, **dict(map(function.defaults.__getitem__, self._left_out))}
        inputs |= function.instance
        parts = {name: digest for one in digests for name, digest in one.parts.items()} | function.parts
        return Version(
            _digest([self._version, function.digest, *sorted(one.digest for one in classes)]),
            inputs,
            _shortened({name: digest for name, digest in parts.items() if name not in inputs}),
        )

    @cached_property
    def spelled_names(self) -> set[str]:
        """The names of files that the code or a global has in full."""
        return {*self.paths, *(text for code in self.codes for text in code.all_file_names())}

    @cached_property
    def version_in_0_9_0(self) -> Version:
        """What the releases from 0.5.0 to 0.9.0 have stored for this state."""
        return self._version_of([code.digests_in_0_9_0 for code in self.codes])

    @cached_property
    def _earlier(self) -> list[EarlierCode]:
        """Release 0.4.0 has compared the class of an argument only if that was in the function's module."""
        homes = self.codes[0].scope.homes.keys()
        return [
            self.codes[0].in_0_4_0,
            *(one.in_0_4_0 for one in self.codes[1:] if one.scope.homes.keys() & homes),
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
        if result.process is not None and result.process != THIS_PROCESS and self.does_code_decide:
            return False
        return self.has_code_of(result) or not (self.does_code_decide or self._changed_inputs(result))

    def is_same(self, found: FileState | Listing) -> bool:
        """Whether the disk still has what a call has found there."""
        if isinstance(found, Listing):
            return is_current(found)
        return is_unchanged(found, with_time=self._reads_times)

    def fitting(
        self, results: Iterable[Result], is_shared_same: Callable[[FileState | Listing], bool] | None = None
    ) -> list[Result]:
        """Return the results that a call may take, the best one first.

        Args:
            results: those of its entry.
            is_shared_same: stands for `is_same`, and may know its answer from the call before.
        """
        found = [
            result
            for result in results
            if self.accepts(result)
            and all(map(self.is_same, result.own_files))
            and (not self.does_code_decide or all(map(is_shared_same or self.is_same, result.shared_files)))
        ]
        return sorted(found, key=lambda result: _size_of(self._differences(result))) if found[1:] else found

    def reason_against(self, results: Sequence[Result]) -> Reason:
        """Return why a call takes none of some results, by the one that differs in the fewest names."""
        # A file that the call returns has been overwritten by the call in another state, which is then the cause.
        usable = [one for one in results if all(map(self.is_same, one.own_files))] if results[1:] else results
        result = min(usable or results, key=lambda one: _size_of(self._reason_against(one)))
        reason = self._reason_against(result)
        if reason.names or reason.files:
            return reason
        return Reason(own_file=next((one.path for one in result.own_files if not self.is_same(one)), None))

    def _reason_against(self, result: Result) -> Reason:
        if result.folder is not None and result.folder != os.getcwd():  # noqa: PTH109 - as text
            return Reason([names.FOLDER])
        inputs = [] if self.has_code_of(result) else self._changed_inputs(result)
        if not self.does_code_decide:
            return Reason(inputs)
        changed = self._differences(result)
        are_definitions = (any(name in code.definitions for code in self.codes) for name in changed.names)
        return changed._replace(
            is_only_code=not inputs, is_only_bytecode=not changed.files and all(are_definitions)
        )

    def _differences(self, result: Result) -> Reason:
        """Return all that has changed since a result was computed, apart from the call's own files."""
        changed = [one.path for one in result.shared_files if not self.is_same(one)]
        in_globals = [f"the file in {self.paths[path]}" for path in changed if path in self.paths]
        kept = [] if result.process in (None, THIS_PROCESS) else [names.KEPT_FILE]
        return Reason(
            list(dict.fromkeys([*self.differences_of_code(result), *in_globals, *kept])),
            list(dict.fromkeys(path for path in changed if path not in self.paths)),
        )

    def differences_of_code(self, result: Result) -> list[str]:
        """Return the names of the code and the values that have changed since a result; no file is looked at."""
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


def _size_of(reason: Reason) -> int:
    return len(reason.names) + len(reason.files)


def _different(now: Mapping[str, str], then: Mapping[str, str]) -> list[str]:
    return [name for name, digest in now.items() if then.get(name, digest) != digest]


def _only_in_one(now: Mapping[str, str], then: Mapping[str, str]) -> list[str]:
    return [name for name in {**now, **then} if (name in now) != (name in then)]


def _digest(texts: Iterable[str]) -> str:
    return blake2b(" ".join(texts).encode(), digest_size=16).hexdigest()


def _shortened(parts: dict[str, str]) -> dict[str, str]:
    rest = list(islice(parts.values(), _MOST_NAMES, None))
    return dict(islice(parts.items(), _MOST_NAMES)) | ({names.MORE_CODE: _digest(rest)} if rest else {})
