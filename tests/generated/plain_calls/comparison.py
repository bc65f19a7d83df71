"""Compare a run through the queue with the plain one.

They may differ only as the table "Where a task differs from a plain call" of docs/reference/field-types.md says.
Each row that these programs can meet is one function in the first part of this module.
"""

import asyncio
import re
import traceback
from collections import Counter
from dataclasses import is_dataclass
from pathlib import Path
from typing import NamedTuple

import attrs

import durable_queue
from durable_queue import PayloadError, TaskFailedError, TaskStatus
from tests.generated.plain_calls import prelude, runs
from tests.generated.plain_calls.programs import MESSAGE, RAISE, Program

# The table


def in_any_order(items):
    """A set has no order. Nor does anything here ask whether two values are one object."""
    return sorted(items, key=repr)


def may_run_despite_failure(name, program, plain_calls):
    """An exception has ended the plain calls early, and this one does not need the leaf that raised."""
    return program.raising_leaf in plain_calls and name.lstrip("@") not in program.blocked


# Values


def _parts(value):
    """Return what a value consists of, by name or position; None if it has no parts."""
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, list | tuple | set | frozenset):
        return dict(enumerate(in_any_order(value) if isinstance(value, set | frozenset) else value))
    if hasattr(value, "model_fields_set"):
        return dict(value)
    if attrs.has(type(value)):
        return attrs.asdict(value, recurse=False)
    return vars(value) if is_dataclass(value) else None


def _changes(plain, got):
    """Yield each way in which `got` is not `plain`."""
    ours, theirs = _parts(plain), _parts(got)
    if type(plain) is not type(got):
        yield f"{type(plain).__name__} arrives as {type(got).__name__}"
    elif ours is None:
        if repr(plain) != repr(got):
            yield f"another {type(plain).__name__}"
    elif in_any_order(map(repr, ours)) != in_any_order(map(repr, theirs)):
        yield f"other keys or another length of a {type(plain).__name__}"
    else:
        if list(map(repr, ours)) != list(map(repr, theirs)):
            yield "another order of keys"
        if getattr(plain, "model_fields_set", None) != getattr(got, "model_fields_set", None):
            yield "other fields count as set"
        # By the repr, because a key may be NaN.
        twins = {repr(key): part for key, part in theirs.items()}
        for key, part in ours.items():
            yield from _changes(part, twins[repr(key)])


# Runs


def _functions_in(text, program):
    return set(re.findall(r"\bf\d+_\d+\b", text)) & set(program.names)


def _refusal(run):
    """Return the text of the PayloadError that has ended a program, if one has."""
    if isinstance(run.error, PayloadError):
        return str(run.error)
    failures = [record.last_failure for record in run.records if record.last_failure]
    return next((one.error for one in failures if one.error_type.endswith("PayloadError")), None)


def _faults_of_error(run, leaf, encrypted):
    """Yield what the error of a program lacks, whose function `leaf` has raised."""
    error = run.error
    if leaf not in re.findall(r"\w+", str(error)) or "BadLineError" not in str(error):
        yield "the error does not name the function and the class", str(error)
    if MESSAGE in str(error):
        yield "the error shows the message", str(error)
    failed = [record for record in run.records if record.type == leaf and record.status is TaskStatus.FAILED]
    if [getattr(error, "cause", None)] != failed:
        yield "`cause` is not the record of the leaf", repr(getattr(error, "cause", None))
    if encrypted:
        if MESSAGE in "".join(traceback.format_exception(error)) or error.__cause__ is not None:
            yield "`__cause__` is set in spite of keys", repr(error.__cause__)
        return
    text = "".join(traceback.format_exception(error.__cause__)) if error.__cause__ else ""
    if MESSAGE not in text or RAISE.format(leaf) not in text:
        yield "`__cause__` lacks the message or the line", text
    files = re.findall(r'File "(.+?)", line', text)
    if any(Path(durable_queue.__file__).parent in Path(file).parents for file in files):
        yield "`__cause__` has a frame of the library", text
    elif files and files[0] not in (run.module.__file__, prelude.__file__):
        yield "`__cause__` does not begin at the user's code", text


def _differences(program, plain, queued, encrypted):
    """Yield the kind and the details of each difference that the table does not allow."""
    plain_calls, seen = dict(plain.module.journal.read()), list(queued.module.journal.read())
    calls, refusal = dict(seen), _refusal(queued)
    if not any(record.last_failure for record in queued.records):
        yield from (("a warning", one) for one in queued.warnings if _functions_in(one, program))

    def compare(where, ours, theirs):
        for change in _changes(ours, theirs):
            yield change, f"{where}: {ours!r} became {theirs!r}"

    for name, count in Counter(name for name, _ in seen).items():
        if count > 1 or not (name in plain_calls or may_run_despite_failure(name, program, plain_calls)):
            yield "a call too many", name
    for name, arguments in plain_calls.items():
        if name in calls and list(arguments) != list(calls[name]):
            yield "a decorator sees another call", f"{name}: {arguments} became {calls[name]}"
        elif name in calls:
            for slot, argument in arguments.items():
                yield from compare((name, slot), argument, calls[name][slot])

    if refusal is not None:
        if not program.is_refusable:
            yield f"refused: {_without_details(refusal)}", refusal
    elif queued.error is not None and not (plain.error and isinstance(queued.error, TaskFailedError)):
        texts = [record.last_failure.error for record in queued.records if record.last_failure]
        yield (
            f"{type(queued.error).__name__}: {_without_details(str(queued.error))}",
            f"{queued.error} {texts}",
        )
    else:
        yield from (("a call is missing", name) for name in plain_calls if name not in calls)
        if plain.error is None:
            yield from compare((program.names[0], "return"), plain.result, queued.result)
        elif queued.error is None:
            yield "a result in place of the error", repr(queued.result)
        else:
            yield from _faults_of_error(queued, program.raising_leaf, encrypted)


def _without_details(message):
    """Shorten a message, so that those of one kind are the same in most programs."""
    return re.sub(r"\S*[\d$]\S* ?|'.*?'", "", message)[:50]


class Difference(NamedTuple):
    kind: str
    details: str
    program: Program
    place: str

    def __str__(self):
        return f"{self.kind}\n{self.details}\nin program {self.program.seed} ({self.place}):\n{self.program.body}\n"


def find_differences(seeds, database, style, *, encrypted=False, restarts=False, libraries=()):
    """Run the program of each seed both ways, and return the differences."""
    programs = [Program(seed, style, libraries) for seed in seeds]
    place = f"{style}, {encrypted=}, {restarts=}, {libraries=}"
    with (
        runs.imported([Program(seed, "plain", libraries) for seed in seeds]) as plain_runs,
        runs.imported(programs) as queued_runs,
        database() as open_storage,
    ):
        for run in plain_runs:
            runs.run_plainly(run)
        asyncio.run(
            runs.run_in_queue(queued_runs, open_storage, style=style, encrypted=encrypted, restarts=restarts)
        )
        return [
            Difference(kind, details, program, place)
            for program, plain, queued in zip(programs, plain_runs, queued_runs, strict=True)
            for kind, details in _differences(program, plain, queued, encrypted)
        ]


def report(differences):
    """Return a text with the shortest program for each kind of difference."""
    by_kind = {}
    for difference in sorted(differences, key=lambda one: len(one.program.body)):
        by_kind.setdefault(difference.kind, []).append(difference)
    return "\n".join(f"=== {len(found)} times: {found[0]}" for found in by_kind.values())
