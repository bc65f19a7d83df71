"""From a value to its checked JSON text and back, given a write hook and a read hook.

Each value is read back before it is stored, and refused unless it comes back the same.
"""

from contextlib import suppress
from typing import Any

import cattrs
from cattrs.errors import (
    AttributeValidationNote,
    ClassValidationError,
    IterableValidationError,
    IterableValidationNote,
)

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import EXACT, Facts, has_fact
from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import JsonText, Unordered
from durable_queue._core.util.placeholders import placeholders_in
from durable_queue._core.values.annotations import type_name
from durable_queue._core.values.fitting import Problem, wrong_type
from durable_queue._core.values.hooks import Inside, Read, Refusal, Write, size_with
from durable_queue._core.values.passage import Passage, passage
from durable_queue._core.values.round_trip import COMES_BACK_AS, UNEQUAL, Comparison
lazy from durable_queue._core.values.tagging import Tagging, built


class _NeedsTagError(PayloadError):
    """The hooks have passed on a value that JSON has no type for."""


class Texts:
    """Writes and reads the values of one type.

    Args:
        converter: has the hooks for the values that get a tag.
        declared: the type.
        write: its write hook.
        read: its read hook.
    """

    def __init__(self, converter: cattrs.Converter, declared: Any, write: Write, read: Read) -> None:
        self._converter = converter
        self._declared = declared
        self._write = write
        self._read = read

    def write(self, value: object) -> tuple[JsonText, Facts]:
        """Return the text of a value and the facts about it; PayloadError if it would not come back the same."""
        text, facts, problem = self._try_to_write(value, tags_unions=False)
        if problem:
            text, facts, left = self._try_to_write(value, tags_unions=True)
            problem = left and problem
        if problem:
            # Raised outside any handler, so that no chained exception carries the value.
            raise _refusal(value, self._declared, *problem)
        return text, facts

    def _try_to_write(self, value: object, *, tags_unions: bool) -> tuple[JsonText, Facts, Problem | None]:
        try:
            data, facts = self._json_of(value, tags_unions=tags_unions)
            text = json_text.encode(data, checked=True)
            reading, comparison = Passage(is_exact=True), Comparison()
            again = self._read_in(reading, json_text.round_trip(text, data), facts, has_tags=EXACT in facts)
            problem = comparison.difference(value, again)
            # If a part of the value has no ``==``, both must be written alike.
            if not (problem or comparison.is_complete):
                other = json_text.encode(self._json_of(again, tags_unions=tags_unions)[0], checked=True)
                problem = None if Unordered(other) == Unordered(text) else UNEQUAL
        except Exception as error:  # noqa: BLE001  # application hooks and classes may raise anything
            return JsonText(""), {}, explain(error, self._declared)
        if reading.needs_exact:
            facts[EXACT] = []
        return text, facts, problem

    def _json_of(
        self, value: object, *, tags_unions: bool = False, is_read_back: bool = True
    ) -> tuple[Any, Facts]:
        """Return the JSON of a value and the facts about it, which have ``exact`` only if the JSON has tags."""
        with passage.set(writing := Passage(is_exact=True, tags_unions=tags_unions)):
            size_with(self._write, value)
            data = self._write(value)
            with suppress(_NeedsTagError):
                json_text.check(data, type_error=_NeedsTagError)
                return data, writing.collect(data)
            data = Tagging(self._converter, writing, is_read_back=is_read_back).of(data)
        json_text.check(data)
        return data, writing.collect(data) | {EXACT: []}

    def _read_in(self, reading: Passage, data: Any, facts: Facts, *, has_tags: bool) -> Any:
        with passage.set(reading):
            if facts:
                reading.spread(data, facts)
            return self._read(built(data, self._converter, reading) if has_tags else data, self._declared)

    def write_unchecked(self, value: object) -> str:
        """Return a text of a value that is never read back; PayloadError if it has none."""
        try:
            return json_text.encode(self._json_of(value, is_read_back=False)[0], checked=True)
        except Exception as error:  # noqa: BLE001  # application hooks may raise anything
            problem = explain(error, self._declared)
        raise PayloadError(*problem)

    def read(self, data: Any, facts: Facts) -> Any:
        """Return the value that some JSON stands for; PayloadError if it is of another type."""
        try:
            if not facts:
                return self._read(data, self._declared)
            is_exact = has_fact(facts, EXACT)
            return self._read_in(Passage(is_exact=is_exact), data, facts, has_tags=is_exact)
        except Exception as error:  # noqa: BLE001  # application hooks and classes may raise anything
            problem = explain(error, self._declared)
        raise PayloadError(*problem)


def _refusal(value: object, declared: Any, reason: str, path: str) -> PayloadError:
    """Return the error for a value that cannot be stored, with its likeliest cause."""
    if (placeholder := next(placeholders_in(value, in_objects=True), None)) is not None:
        return PayloadError(placeholder.misplaced, path)
    # A value may have failed only because it is not of its declared type.
    if reason.startswith((COMES_BACK_AS, "a value of type")):
        with suppress(Exception):  # the first message is still true
            reason, path = wrong_type(value, declared, path) or (reason, path)
    return PayloadError(reason, path)


def explain(error: Exception, expected: Any) -> Problem:
    """Return the reason and path of a conversion error, without any value."""
    path = "$"
    while True:
        if isinstance(error, Inside):
            path += "" if error.step is ... else json_text.step(error.step)
            expected = error.expected
            error = error.error
        elif isinstance(error, ClassValidationError | IterableValidationError):
            error = error.exceptions[0]
            note = _note(error)
            if note is not None:
                path += json_text.step(note.name if isinstance(note, AttributeValidationNote) else note.index)
                expected = note.type
                if isinstance(error, KeyError) and error.args == (getattr(note, "name", None),):
                    return "is missing", path
        else:
            break
    if isinstance(error, PayloadError):
        return error.reason, path + error.path[1:]
    if isinstance(error, Refusal):
        return str(error), path
    if isinstance(error, RecursionError):
        return f"nested deeper than {json_text.DEPTH_LIMIT} levels, or contains itself", path
    return f"is not a valid {type_name(expected)} ({type(error).__name__})", path


def _note(error: Exception) -> AttributeValidationNote | IterableValidationNote | None:
    for note in reversed(getattr(error, "__notes__", ())):
        if isinstance(note, AttributeValidationNote | IterableValidationNote):
            return note
    return None


def undeclared(converter: cattrs.Converter) -> Texts:
    """Return the texts of values without an annotation."""
    return Texts(converter, Any, lambda value: value, lambda data, _: data)


def write_undeclared(converter: cattrs.Converter, value: object) -> tuple[JsonText | None, Facts]:
    """Return the text of a result without an annotation and the facts about it; None for None."""
    if value is None:
        return None, {}
    # Plain JSON need not be read back.
    with suppress(_NeedsTagError):
        json_text.check(value, type_error=_NeedsTagError)
        return json_text.encode(value, checked=True), {}
    return undeclared(converter).write(value)
