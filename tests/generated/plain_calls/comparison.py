"""Compare a run through the queue with the plain one.

They may differ only as the table "Where a task differs from a plain call" of docs/reference/field-types.md says.
Each row that these programs can meet is one function in the first part of this module.
"""

import asyncio
import re
import traceback
from collections import Counter
from dataclasses import is_dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import attrs

import durable_queue
from durable_queue import PayloadError, TaskFailedError, TaskStatus
from tests.generated.plain_calls import prelude, runs
from tests.generated.plain_calls.programs import MESSAGE, RAISE, Program, Value

# The table


def became_json_with_a_warning(program, where, got, warned):
    """On its way the value lacked an annotation, and the log names the function that needs one."""
    if where in program.untyped_slots and not is_json_in(where[1], got):
        return False
    return where in program.slots and bool(program.slots[where].untyped & warned)


def escaped_refusal_with_a_warning(program, warnings):
    """An output that would be misread also fits the parameter that a wrapper supplies, and the log says so."""
    about_wrappers = (one for one in warnings if "does not fit the parameters of its wrapper" in one)
    return any("would be misread" in one and _functions_in(one, program) for one in about_wrappers)


def is_same_instant_in_utc(plain, got):
    """A datetime loses its time zone."""
    return type(plain) is type(got) is datetime and got == plain and got.tzinfo == UTC


def may_have_another_date_in_utc(program):
    """The log warns of such a datetime. Only one of those that are drawn has an offset."""
    return "T04:05+05:45" in program.body


def is_of_declared_class(plain, got, value):
    """A value of another class was drawn for this one. Their contents are still compared."""
    given, declared = type(plain).__name__, type(got).__name__
    # What was given for an int may be passed on for a float.
    return (given, declared) in value.equals or {(given, "int"), ("int", declared)} <= value.equals


def is_enum_as_int(program, where, change):
    """An `IntEnum` that a parent has declared as an int arrives as the equal int where nothing is declared."""
    return change == "Level arrives as int" and where in program.untyped_slots


def in_any_order(items):
    """A set has no order. Nor does anything here ask whether two values are one object."""
    return sorted(items, key=repr)


def may_run_despite_failure(name, program, plain_calls):
    """An exception has ended the plain calls early, and this one does not need the leaf that raised."""
    return program.raising_leaf in plain_calls and name.lstrip("@") not in program.blocked


# Values


def is_json(value):
    if type(value) is dict:
        return all(type(key) is str and is_json(item) for key, item in value.items())
    if type(value) is list:
        return all(map(is_json, value))
    return value is None or type(value) in (str, int, float, bool) or type(value).__module__ == "numpy"


def is_json_in(slot, value):
    """Whether the value of a parameter or result is JSON; the tuple of ``*rest`` is Python's own."""
    return is_json(list(value or ()) if slot == "rest" else value)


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


def _are_equal(one, other):
    return one == other or str(one) == str(other) == "nan"


def _changes(plain, got, value):
    """Yield each way in which `got` is not `plain`."""
    ours, theirs = _parts(plain), _parts(got)
    if type(plain) is not type(got) and not is_of_declared_class(plain, got, value):
        yield f"{type(plain).__name__} arrives as {type(got).__name__}"
    elif ours is None:
        is_same = repr(plain) == repr(got) if type(plain) is type(got) else _are_equal(plain, got)
        if not is_same and not is_same_instant_in_utc(plain, got):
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
            yield from _changes(part, twins[repr(key)], value)


# Runs


def _functions_in(text, program):
    return set(re.findall(r"\bf\d+_\d+\b", text)) & set(program.names)


def _needing_annotations(program, plain, plain_calls):
    """Return the functions that have a parameter or result without a type, and a value there that is not JSON."""
    found = set(program.misread)
    for name, slot in program.untyped_slots:
        value = plain.module.RESULTS.get(name) if slot == "return" else plain_calls.get(name, {}).get(slot)
        # A list that was given for a Sequence goes on as a tuple.
        is_tuple = ("list", "tuple") in program.slots[name, slot].equals
        if is_tuple or not is_json_in(slot, value):
            found.add(name)
    return found


def _is_about_declared_type(warning, program):
    """Whether a warning names a type that is not JSON in a return annotation, though the value may be an empty list."""
    found = re.search(r"value of type (?:[\w.]+\.)?(\w+)", warning)
    if found is None or found[1] in ("str", "bool", "None", "list", "dict"):
        return False
    kind = rf"\[{found[1]}, " if found[1] in ("int", "float") else rf"\b{found[1]}\b"
    has_no_type = _functions_in(warning, program) & {name for name, _ in program.untyped_slots}
    return bool(has_no_type and re.search(rf"\) -> .*{kind}", program.body))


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
    if program.is_refusable and escaped_refusal_with_a_warning(program, queued.warnings):
        # The misread value may reach any later call, so the whole program goes unchecked.
        return
    plain_calls, seen = dict(plain.module.journal.read()), list(queued.module.journal.read())
    calls, refusal = dict(seen), _refusal(queued)
    needy, warned = _needing_annotations(program, plain, plain_calls), set()
    for warning in queued.warnings:
        named = _functions_in(warning, program)
        if "annotat" in warning.lower():
            warned |= named & needy
            if (
                named
                and not named & needy
                and refusal is None
                and not _is_about_declared_type(warning, program)
            ):
                yield "a warning about annotations without a reason", warning
        elif "arrives in UTC" in warning:
            if named and not may_have_another_date_in_utc(program):
                yield "a warning about time zones without a reason", warning
        elif named and not any(record.last_failure for record in queued.records):
            yield "another warning", warning

    def compare(where, ours, theirs):
        value = program.slots.get(where, Value(""))
        if not became_json_with_a_warning(program, where, theirs, warned):
            for change in _changes(ours, theirs, value):
                if is_enum_as_int(program, where, change):
                    continue
                kind = "a value without a type changes in silence" if value.untyped & needy else change
                yield kind, f"{where}: {ours!r} became {theirs!r}"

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
