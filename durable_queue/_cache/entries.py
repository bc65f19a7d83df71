"""The name and the text of a `CacheEntry`.

The name identifies a function and its arguments. Everything else that a result depends on is in the text. So a call
keeps the same entry when a file or the code changes. The text has up to three results, the most recently used first.
"""

import json
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple

from durable_queue._cache.files import FileState
from durable_queue._cache.listings import Listing
from durable_queue._core.model.facts import CONVERTED, facts_from, facts_text
from durable_queue._core.values.annotations import is_anything

MOST_RESULTS = 3


MOST_CHARACTERS = 16 * 2**20
"""How long a text with several results may be. A storage has to take this much, also after encryption (C2.13)."""

_encode = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
_LISTS_OF_FILES = ("given_files", "returned_files", "global_files")
_LISTS_OF_LISTINGS = ("given_listings", "global_listings")
_NOTES = "notes:{"
"""Begins the last of the stored `changed_texts` if that is the JSON of the notes."""


def entry_name(*parts: object) -> str:
    """Return the name for some JSON values; the order of a dict counts."""
    return blake2b(json.dumps(parts).encode(), digest_size=20).hexdigest()


class Notes(NamedTuple):
    """What a release up to 0.9.0 has seen while a function ran, and could not compare. The names are stored.

    Attributes:
        has_file_name: whether a `str` among the arguments names a file; None if that has not been checked.
        joined_names: the strings that have named a file in another folder, which was there before and is unchanged.
            None if the code has no such strings, or if an earlier release has stored the result.
    """

    has_file_name: bool | None = None
    joined_names: Sequence[str] | None = None


_NO_NOTES = Notes()


class Result(NamedTuple):
    """One result of a call, and what it was computed from. The names of the fields are stored.

    Attributes:
        digest: stands for the code, the globals, the defaults, the instance and the version.
        inputs: digests of what decides with ``cache="arguments"``, by name. None for a result of 0.4.0.
        code: digests of the other things that `digest` covers, by name. None if they are not known.
        result_text: see `StoredTask`.
        result_facts: see `StoredTask`.
        given_files: the inputs whose names come from the arguments. A result of 0.4.0 has all its files here.
        returned_files: the files in the result, and the other files that the call is meant to make.
        global_files: the other inputs. They do not count with ``cache="arguments"``.
        given_listings: the listings that count as `given_files` do.
        global_listings: the other listings.
        folder: the working directory, if a `Path` in the arguments, the result or the globals is relative.
        process: the only process that may take the result, because it has kept an input from before an edit; or None.
        is_observed: whether the reads of the call are known; False up to release 0.9.0.
        changed_paths: up to 0.9.0, the paths in globals whose files have changed during the call.
        changed_texts: up to 0.9.0, the strings in the code that name a file which has changed during the call.
        has_read_metadata: whether the function has read the metadata of its task.
        is_exact: whether its arguments and its value have kept their classes; False up to release 0.9.0.
        notes: see `Notes`. They are stored among `changed_texts`.
    """

    digest: str
    inputs: Mapping[str, str] | None = None
    code: Mapping[str, str] | None = None
    result_text: str | None = None
    result_facts: str | None = None
    given_files: Sequence[FileState] = ()
    returned_files: Sequence[FileState] = ()
    global_files: Sequence[FileState] = ()
    given_listings: Sequence[Listing] = ()
    global_listings: Sequence[Listing] = ()
    folder: str | None = None
    process: str | None = None
    is_observed: bool = False
    changed_paths: Sequence[str] = ()
    changed_texts: Sequence[str] = ()
    has_read_metadata: bool = False
    is_exact: bool = False
    notes: Notes = _NO_NOTES

    @property
    def own_files(self) -> list[FileState | Listing]:
        """What it depends on through its arguments and its value."""
        return [*self.given_files, *self.returned_files, *self.given_listings]

    @property
    def shared_files(self) -> list[FileState | Listing]:
        """What it depends on through its code and its globals."""
        return [*self.global_files, *self.global_listings]

    @property
    def has_form_of_0_4_0(self) -> bool:
        """Whether that release has stored it, and no call has taken it since."""
        return self.inputs is None

    def facts_for(self, returns: Any) -> str | None:
        """Return the facts that a hit gives to a task of a function with this return annotation."""
        if self.is_exact or self.is_none or not is_anything(returns):
            return self.result_facts
        # Release 0.9.0 has stored a path as a text, say, and has converted it for a reader that declares a path.
        return facts_text(facts_from(self.result_facts) | {CONVERTED: []})

    @property
    def is_none(self) -> bool:
        """Whether the function has returned None."""
        return self.result_text in (None, "null")


def text_of(newest: Result, others: Sequence[Result]) -> str:
    """Return the text of an entry with a result, and with as many of the earlier ones as are kept."""
    # A function that returns None is called for its effect, which a later call has probably overwritten.
    if not others or newest.is_none:
        return f"[{_json_of(newest)}]"
    kept = [one for one in others if not one.is_none]
    texts = [_json_of(one) for one in [newest, *kept][:MOST_RESULTS]]
    while len(texts) > 1 and sum(map(len, texts)) > MOST_CHARACTERS:
        texts.pop()
    return f"[{','.join(texts)}]"


def results_in(text: str) -> list[Result]:
    """Read the text of an entry. One that is damaged, or has the form of a later release, has no results."""
    try:
        found = json.loads(text)
        return [_result_of(one) for one in found] if type(found) is list else [_result_of_0_4_0(**found)]
    except TypeError, ValueError, AttributeError, RecursionError:
        return []


def _json_of(result: Result) -> str:
    fields = {name: value for name, value in zip(result._fields, result, strict=True) if value}
    if fields.pop("notes") != _NO_NOTES:
        defaults = Notes._field_defaults
        known = {name: value for name, value in result.notes._asdict().items() if value != defaults[name]}
        fields["changed_texts"] = [*result.changed_texts, _NOTES + _encode(known)[1:]]
    return _encode(fields)


def _notes_in(text: str) -> Notes:
    """Read what follows `_NOTES`. Other releases store further fields."""
    notes = Notes(**{name: value for name, value in json.loads("{" + text).items() if name in Notes._fields})
    if not all(type(one) is str for one in notes.joined_names or ()):
        raise ValueError
    return notes


def _result_of_0_4_0(
    code: str, files: list[Any], result_text: str | None, result_facts: str | None
) -> Result:
    return _result_of(
        {"digest": code, "given_files": files, "result_text": result_text, "result_facts": result_facts}
    )


def _result_of(fields: dict[str, Any]) -> Result:
    texts = [fields.get("digest")]
    for name in _LISTS_OF_FILES:
        if name in fields:
            fields[name] = [FileState(*state) for state in fields[name]]
            texts += (
                text for one in fields[name] for text in (one.path, one.resolved, one.digest, one.stamp)
            )
    for name in _LISTS_OF_LISTINGS:
        if name in fields:
            fields[name] = [Listing(*listing) for listing in fields[name]]
            texts += (text for listing in fields[name] for text in listing)
    notes = _NO_NOTES
    if (changed := fields.get("changed_texts")) and type(changed) is list and changed[-1].startswith(_NOTES):
        notes = _notes_in(changed.pop().removeprefix(_NOTES))
    result = Result(**fields, notes=notes)
    texts += (one for one in (result.result_text, result.result_facts) if one is not None)
    texts += [*result.changed_paths, *result.changed_texts]
    are_names = all(one is None or type(one) is dict for one in (result.inputs, result.code))
    if not (are_names and all(type(one) is str for one in texts)):
        raise ValueError
    return result
