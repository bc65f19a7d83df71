"""Reads damaged records, and tags with every name that this process has. It needs a process of its own."""

import dataclasses
import enum
import faulthandler
import importlib
import itertools
import json
import pkgutil
import random
import sys
import time
import traceback
from collections import Counter
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from datetime import time as time_of_day
from decimal import Decimal
from pathlib import PurePath
from types import ModuleType
from uuid import UUID

import attrs

import durable_queue._core
from durable_queue import PayloadError, StoredTask, TaskStatus
from durable_queue._core.engine.registry.registry import Registry
from durable_queue._core.model.facts import facts_text
from durable_queue._core.model.templates import template_of
from durable_queue._core.values.codec import decode_result, encode_result
from durable_queue.serialization import JsonText
from tests.generated.values import traps
from tests.generated.values.functions import functions_of
from tests.generated.values.mutations import Mutator, as_stored

if sys.platform == "linux":
    import resource

MOST_SECONDS = 2
"""Of the processor, for one read, so that a busy machine does not count."""

MOST_KILOBYTES = 64_000
"""By which one read may raise the peak of memory. Only Linux measures it."""

CONTENTS = ("a", 1, [], ["a"], {}, {"content": {}})

_EFFECTS = (
    "import",
    "open",
    "os.",
    "shutil.",
    "socket.",
    "subprocess.",
    "ctypes.",
    "sqlite3.",
    "pickle.",
    "_thread.",
)
"""How the audit events begin that no read may cause."""

_MAY_REFUSE = ("result of an unknown function", "output of release 0.9.0")
"""The ways that need not read an undamaged sample."""

_TEXTS_OF = {
    "step": ("step",),
    "argument": ("payload", "payload_facts"),
    "payload": ("payload",),
    "to_json": ("payload", "result"),
}
"""What a way reads of a sample, if not its result."""

_VALUE_CLASSES = (str, int, float, bytes, date, time_of_day, timedelta, Decimal, UUID, PurePath, enum.Enum)


@dataclasses.dataclass(frozen=True)
class Sample:
    """A value as it is stored, with the names of the functions that take and return it."""

    take: str
    make: str
    payload: str
    payload_facts: str | None
    result: str
    result_facts: str | None
    step: str


class Fuzzer:
    """Reads texts and watches each read.

    Attributes:
        counts: of the reads that gave a value or were refused, and of the names and mutations that were tried.
        faults: for each kind of fault, the shortest input that has it.
    """

    def __init__(self, seed, libraries, samples):
        self.counts, self.faults = Counter(), {}
        # Two, so that the mutations of a seed do not depend on the modules that are loaded.
        self._random, self._order = random.Random(seed), random.Random(seed)
        self._registry = Registry()
        self._effects = None
        drawn = (self._sample(*functions_of(one, libraries)) for one in itertools.count(seed))
        self._samples = list(itertools.islice(filter(None, drawn), samples))
        self._mutator = Mutator(self._random, list(self._registry.types))
        self._warm_up()
        sys.addaudithook(self._audit)
        if sys.platform == "linux":
            resource.setrlimit(resource.RLIMIT_DATA, (2**31, resource.getrlimit(resource.RLIMIT_DATA)[1]))

    def _sample(self, case, functions):
        take, make = functions.take.__name__, functions.make.__name__
        with suppress(PayloadError, TypeError):
            self._registry.register(functions.take)
            self._registry.register(functions.make)
            payload, payload_facts = self._registry.types[take].codec.write({"value": case.value})
            result, facts = self._registry.types[make].codec.write_result(case.value)
            step = encode_result(self._registry.converter, case.value) or "null"
            return Sample(
                take, make, payload, facts_text(payload_facts), result or "null", facts_text(facts), step
            )
        return None

    def _warm_up(self):
        """Load the lazy modules of the library and of pydantic, and read each sample as it is, which must succeed."""
        for module in pkgutil.walk_packages(durable_queue._core.__path__, "durable_queue._core."):
            # The annotations of a class may load the lazy imports of its own module.
            importlib.import_module(module.name)
        if "pydantic" in sys.modules:
            importlib.import_module("pydantic").TypeAdapter(int)
        decode_result(self._registry.converter, '{"$py.time": "09:00:00[UTC]"}')
        for sample in self._samples:
            for way, read in self._reads(sample).items():
                with suppress(*[PayloadError] if way in _MAY_REFUSE else []):
                    read()

    def _reads(self, sample):
        """Return the ways in which the library reads a sample."""
        registry, take = self._registry, self._registry.types[sample.take]
        now, template = datetime(2030, 1, 1, tzinfo=UTC), template_of({"value": None}, [["made", "value"]])
        record = StoredTask(
            id="made",
            type=sample.make,
            status=TaskStatus.COMPLETED,
            created_at=now,
            payload=JsonText(sample.payload),
            payload_facts=sample.payload_facts,
            result=JsonText(sample.result),
            result_facts=sample.result_facts,
        )
        results = {"made": (sample.result, sample.result_facts, sample.make)}

        def output(facts):
            user = StoredTask(
                id="user",
                depends_on=["made"],
                type=sample.take,
                created_at=now,
                payload=template,
                payload_facts=facts,
            )
            return take.decode(user, results)

        return {
            "step": lambda: decode_result(registry.converter, sample.step),
            "argument": lambda: take.decode(record),
            "result": lambda: registry.result_of(record),
            "result of an unknown function": lambda: registry.decode_result("unknown", *results["made"][:2]),
            "result as a type": lambda: registry.result_of(record, object),
            "output": lambda: output(json.dumps({"asIs": [], ".value": {"madeBy": [sample.make]}})),
            "payload": lambda: record.payload,
            "plain result": lambda: record.result,
            "to_json": record.to_json,
            "output of release 0.9.0": lambda: output(None),
        }

    def read_mutation(self):
        sample, mutator = self._random.choice(self._samples), self._mutator
        changes = {"step": mutator.text(sample.step)}
        part = self._random.choice(("text", "text", "facts", "both"))
        if part != "facts":
            changes |= {"payload": mutator.text(sample.payload), "result": mutator.text(sample.result)}
        if part != "text":
            changes |= {
                name: mutator.facts(getattr(sample, name)) for name in ("payload_facts", "result_facts")
            }
        sample = dataclasses.replace(sample, **changes)
        self.counts["mutations"] += 1
        for way, read in self._reads(sample).items():
            shown = _TEXTS_OF.get(way, ("result", "result_facts"))
            self._watch(way, read, [sample.make, *(getattr(sample, name) for name in shown)])

    def names(self):
        """Return the name of each attribute of a loaded module or of one of its classes, with what it stands for."""
        found = {}
        for module_name, module in list(sys.modules.items()):
            for name, member in list(vars(module).items()) if isinstance(module, ModuleType) else ():
                found[f"{module_name}:{name}"] = member
                if issubclass(type(member), type) and vars(member).get("__module__") == module_name:
                    found |= {f"{module_name}:{name}.{inner}": one for inner, one in vars(member).items()}
        names = sorted(found)
        self._order.shuffle(names)
        return [(name, None) for name in traps.NAMES] + [(name, found[name]) for name in names]

    def read_name(self, name, member):
        self.counts["names"] += 1
        converter, is_class = self._registry.converter, issubclass(type(member), type)
        contents = CONTENTS if is_class or member is None else [self._order.choice(CONTENTS)]
        tags = [{f"$py.{name}": content} for content in contents] + [{"$py.sentinel": name}]
        for text in map(as_stored, tags):
            is_read = self._watch("step", lambda text=text: decode_result(converter, text), text)
            if is_read and not _is_for_values(member):
                self._note(f"{name} is read, although it is no class of values", text)

    def _watch(self, way, read, given):
        """Return whether a read gives a value, and note all that it must not do."""
        modules, peak, start, is_read = len(sys.modules), _peak(), time.process_time(), False
        found = self._effects = []
        try:
            read()
            is_read = True
        except PayloadError as error:
            found += ["runs out of memory"] if "MemoryError)" in str(error) else []
        except BaseException as error:
            self._effects = None
            if isinstance(error, KeyboardInterrupt):
                raise
            *_, (frame, _) = traceback.walk_tb(error.__traceback__)
            found.append(f"raises {type(error).__name__} in {frame.f_code.co_qualname}")
        self._effects = None
        found += [f"calls {one}" for one in traps.sprung]
        traps.sprung.clear()
        found += (
            [f"imports {name}" for name in list(sys.modules)[modules:]] if len(sys.modules) > modules else []
        )
        found += ["takes long"] if time.process_time() - start > MOST_SECONDS else []
        found += ["takes much memory"] if _peak() - peak > MOST_KILOBYTES else []
        self.counts["read" if is_read else "refused"] += 1
        for fault in found:
            self._note(f"{way} {fault}", given)
        return is_read

    def _note(self, fault, given):
        self.faults[fault] = min(ascii(given), self.faults.get(fault, ascii(given)), key=len)

    def _audit(self, event, arguments):
        """Note and prevent each effect of a read, apart from opening the file of a time zone."""
        if self._effects is not None and event.startswith(_EFFECTS):
            target = arguments[0] if arguments and isinstance(arguments[0], str) else ""
            if (event, target) == ("import", "numpy"):
                # The one import that a tag may cause (S22.13). The read goes on as if numpy were not installed.
                raise ModuleNotFoundError(target)
            if not ("zoneinfo" in target and ".." not in target):
                self._effects.append(f"causes {event} {target}")
                raise PermissionError(event)


def _peak():
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss if sys.platform == "linux" else 0


def _is_for_values(member):
    """Whether a tag may name it: a sentinel, or a class for which the converter has hooks."""
    if not issubclass(type(member), type):
        return type(member) is sentinel
    has_fields = dataclasses.is_dataclass(member) or attrs.has(member) or hasattr(member, "_fields")
    is_of_library = hasattr(member, "__get_pydantic_core_schema__") or member.__module__ == "numpy"
    is_standard = member.__module__ in ("builtins", "collections", "collections.abc", "typing")
    is_like_dict = member.__init__ is dict.__init__ and member.__new__ is dict.__new__
    return has_fields or is_of_library or is_standard or is_like_dict or issubclass(member, _VALUE_CLASSES)


def fuzz(seed, libraries, *, seconds=None, cases=None):
    """Try a mutation and some names in turn, for a time or a number of cases, and return the fuzzer."""
    fuzzer = Fuzzer(seed, libraries, samples=25 if seconds is None else 200)
    names = fuzzer.names()
    if seconds:
        # The traps and the classes first, because a short run does not reach every name.
        names.sort(key=lambda one: one[0] not in traps.NAMES and not issubclass(type(one[1]), type))
    fuzzer.counts["known names"] = len(names)
    left, end = iter(names), time.monotonic() + (seconds or float("inf"))
    for _ in itertools.islice(itertools.count(), cases):
        if time.monotonic() > end:
            break
        # A read that never ends cannot be measured.
        faulthandler.dump_traceback_later(100, exit=True)
        fuzzer.read_mutation()
        for name, member in itertools.islice(left, 10):
            fuzzer.read_name(name, member)
    faulthandler.cancel_dump_traceback_later()
    return fuzzer
