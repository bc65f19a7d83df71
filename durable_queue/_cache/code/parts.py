"""Takes a function apart into named parts, and gives each part a digest of its own.

A part is a function, a class, or a value that has a name, such as a global or a default. Where a part refers to a
function or a class, only the name of that one goes into its digest. So an edit changes the digest of the edited part
alone, and the cache can say what has changed.
"""

import hashlib
import os
import sys
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping
from enum import Enum, auto
from functools import cached_property, partial
from types import CodeType, FunctionType, ModuleType
from typing import Any

from durable_queue._cache.code.changes import Changes
from durable_queue._cache.code.definitions import Description, named_parts_of
from durable_queue._cache.code.reach import CONSTRUCTORS
from durable_queue._cache.code.scope import Scope
from durable_queue._cache.code.variables import Place, Variable, environment_passed_on
from durable_queue._cache.code.walk import Walk
from durable_queue._cache.names import INSTANCE, OWN_CODE
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.objects import attributes_of, inherited, is_a, module_of, name_of

PYTHON_VERSION = "{}.{}".format(*sys.version_info)

_WITHOUT_IDENTITY = {*SCALARS, tuple, CodeType}
_COLLECTIONS = {list, dict, set}
_DIGITS = 16
_BYTES_PER_NODE = 200
"""How much text takes about as long to digest as one more object does."""


class Kind(Enum):
    """What a part is.

    Attributes:
        DEFINITION: a function or a class.
        VARIABLE: a value that a function reads, or the default of a parameter.
        MEMBER: a value in the body of a class.
        INSTANCE: the instance of the cached method, without its attributes.
        ATTRIBUTE: an attribute of that instance.
    """

    DEFINITION = auto()
    VARIABLE = auto()
    MEMBER = auto()
    INSTANCE = auto()
    ATTRIBUTE = auto()


class Part:
    """One thing that a function depends on.

    Attributes:
        name: what the user calls it. Several parts may share one, as a lambda shares that of the global that holds it.
        kind: what it is.
        variable: its value, and how to read that again.
        digest: covers all that it holds, except other parts.
        size: roughly how many objects have gone into that digest.
        objects: the objects and modules that it holds at any depth, apart from plain collections.
    """

    def __init__(self, name: str, kind: Kind, variable: Variable) -> None:
        self.name, self.kind, self.variable = name, kind, variable
        self.digest = ""
        self.size = 0
        self.objects: list[Any] = []

    @property
    def is_of_instance(self) -> bool:
        """Whether it is the instance of the cached method, or one of its attributes."""
        return self.kind in (Kind.INSTANCE, Kind.ATTRIBUTE)

    def is_changed_by(self, changes: Changes) -> bool:
        """Whether running some code may change this part, also by filling a `cached_property`."""
        return changes.has(self.variable.words) or any(
            name in changes.attributes or is_a(inherited(type(one), name), cached_property)
            for one in self.objects
            if not is_a(one, ModuleType)
            for name in attributes_of(one)
        )


class Parts(Walk):
    """The parts of one function or class.

    Args:
        root: the function with its decorators, or the class.
        defaults: those of the function's parameters.
        stand_ins: for some variables, the values that are to count in place of theirs.
        scope: that of the root, if it is not the usual one.

    Attributes:
        found: the parts, nearest first.
        replaced: those variables with their own values, if `blanks.parts_of_function` has given stand-ins.
        whole: the digest of them all, and of which of them share an object.
    """

    scope_class: type[Scope] = Scope

    def __init__(
        self,
        root: Any,
        defaults: Iterable[Variable] = (),
        stand_ins: Mapping[Place, object] | None = None,
        scope: Scope | None = None,
    ) -> None:
        super().__init__(scope or self.scope_class(root))
        self.found: list[Part] = []
        self.replaced: list[Part] = []
        self._stand_ins = stand_ins or {}
        self._waiting: deque[Part] = deque()
        self._whole = hashlib.sha256()
        # The values are kept, so that no later one gets the same address.
        self._numbers: dict[int, tuple[int, object]] = {}
        self._known: set[tuple[str, int]] = set()
        self._definitions: set[int] = set()
        self._is_at_start = self._is_done = False
        name = name_of(root) if is_a(root, type) else OWN_CODE
        self._part = self._add(name, Kind.VARIABLE, Variable((), root))
        for default in defaults:
            self._add_variable(Kind.VARIABLE, default)
        while self._waiting:
            self._take_apart(self._waiting.popleft())
        for variable in environment_passed_on(list(filter(self.scope.has_function, self.functions))):
            self._add_variable(Kind.VARIABLE, variable)
            self._take_apart(self._waiting.popleft())
        self.whole = self._whole.hexdigest()
        self._is_done = True
        self._numbers.clear()

    @property
    def functions(self) -> list[FunctionType]:
        """The functions among the parts, also those of libraries."""
        values = (part.variable.value for part in self.found if part.kind is Kind.DEFINITION)
        return [value for value in values if type(value) is FunctionType]

    @property
    def own_code(self) -> list[CodeType]:
        """The code of the user's functions, except constructors, which change only the object that they make."""
        own = filter(self.scope.has_function, self.functions)
        return [function.__code__ for function in own if function.__name__ not in CONSTRUCTORS]

    @cached_property
    def changes(self) -> Changes:
        """What that code changes."""
        return Changes(self.own_code)

    def is_opaque(self, part: Part) -> bool:
        """Whether the value of a part is itself an object whose contents cannot be read."""
        is_object = bool(part.objects) and part.objects[0] is part.variable.value
        return is_object and self.describer.is_opaque(part.variable.value)

    def digest_again(self, value: object) -> str:
        """Return the digest that a variable with this value would have now."""
        return self.digest(value).hex()[:_DIGITS]

    @property
    def _is_collecting(self) -> bool:
        return not (self._is_done or self.is_sorting)

    def _take_apart(self, part: Part) -> None:
        self._part, value = part, part.variable.value
        self._is_at_start = part.kind in (Kind.DEFINITION, Kind.INSTANCE)
        digest = self.digest(value)
        try:
            if part.kind is Kind.DEFINITION:
                for variable in named_parts_of(value, self.scope):
                    self._add_variable(Kind.MEMBER if is_a(value, type) else Kind.VARIABLE, variable)
            elif part.kind is Kind.INSTANCE:
                for name, held in self.describer.attributes(value):
                    read_again = partial(_attribute_of, value, name)
                    self._add_variable(
                        Kind.ATTRIBUTE, Variable(("self", name), held, None, read_again, value)
                    )
        except Exception:  # noqa: BLE001 - a lazy import can raise anything
            # What cannot be read may have changed, so no other digest is to equal this one.
            digest = os.urandom(32)
        part.digest = digest.hex()[:_DIGITS]
        self._whole.update(ascii(part.name).encode() + digest)

    def describe(self, value: Any) -> Description:
        label, parts = self._describe(value)
        if not self._is_done:
            self._part.size += 1 + len(label) // _BYTES_PER_NODE
        return label, parts

    def _describe(self, value: Any) -> Description:
        kind = type(value)
        if kind in _WITHOUT_IDENTITY:
            return self.describer.describe(value)
        is_start, self._is_at_start = self._is_at_start, False
        if is_start and self._part.kind is Kind.INSTANCE:
            label, content = self.describer.content(value)
            return label, (kind, *content)
        if not is_start and (name := self._name_as_part(value)) is not None:
            self._refer_to(value)
            return f"see {name}", ()
        label, parts = self.describer.describe(value)
        if self._is_collecting and not is_start:
            if parts and not is_a(value, self.describer.without_identity):
                self._number(value)
            if kind not in _COLLECTIONS and (parts or is_a(value, ModuleType)):
                self._part.objects.append(value)
        return label, parts

    def _name_as_part(self, value: Any) -> str | None:
        """Return the name by which other parts refer to a value; None if the value is no part by itself."""
        if type(value) is FunctionType:
            # A library may rename a function that it shares between classes, as attrs does with `evolve`.
            is_named = self.scope.has_function(value) or "__wrapped__" in vars(value)
            return value.__qualname__ if is_named else value.__code__.co_qualname
        if is_a(value, type):
            return name_of(value) if module_of(value) in self.scope else None
        return INSTANCE if value is self.scope.instance else None

    def _refer_to(self, value: Any) -> None:
        if not self._is_collecting:
            return
        self._number(value)
        if id(value) not in self._definitions:
            self._definitions.add(id(value))
            if value is self.scope.instance:
                self._add(INSTANCE, Kind.INSTANCE, Variable((), value))
            else:
                self._add(self._name_for_user(value), Kind.DEFINITION, Variable((), value))

    def _name_for_user(self, definition: Any) -> str:
        if is_a(definition, type):
            return name_of(definition).rpartition("<locals>.")[2]
        if definition in self.scope.layers:
            return OWN_CODE
        if not self.scope.has_function(definition) or definition.__name__.endswith(("__", ">")):
            # A library's wrapper, a special method or a lambda belongs to whatever holds it.
            return self._part.name
        return str(definition.__qualname__).rpartition("<locals>.")[2]

    def _number(self, value: object) -> None:
        """Number an object when it is first met, and add its number to the whole digest each time."""
        number, _ = self._numbers.setdefault(id(value), (len(self._numbers), value))
        self._whole.update(b"%d;" % number)

    def _add_variable(self, kind: Kind, variable: Variable) -> None:
        if variable.place in self._stand_ins:
            variable = variable._replace(value=self._stand_ins[variable.place])
        name, value = variable.name or self._part.name, variable.value
        # Many functions may read one large table. Whether equal constants are one object differs between processes.
        is_constant = type(value) in SCALARS or is_a(value, self.describer.without_identity)
        if is_constant or (name, id(value)) not in self._known:
            self._known.add((name, id(value)))
            self._add(name, kind, variable)
        else:
            self._number(value)

    def _add(self, name: str, kind: Kind, variable: Variable) -> Part:
        self.found.append(part := Part(name, kind, variable))
        self._waiting.append(part)
        return part


def digest_of_texts(texts: Iterable[str]) -> str:
    """Return one digest for some texts in their order."""
    return hashlib.sha256(" ".join(texts).encode()).hexdigest()[:32]


def digests_by_name(parts: Iterable[Part]) -> dict[str, str]:
    """Return one digest for each name among some parts."""
    digests = defaultdict(set)
    for part in parts:
        digests[part.name].add(part.digest)
    return {name: digest_of_texts(sorted(found))[:16] for name, found in digests.items()}


def _attribute_of(instance: object, name: str) -> object:
    return attributes_of(instance).get(name)
