"""Draw a program from a seed, as plain calls or as tasks. Each of its functions has one caller."""

import random
from typing import NamedTuple

from tests.generated.plain_calls import kinds
from tests.generated.plain_calls.kinds import Kind

HEADER = """\
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from sqlite3 import Connection
from typing import Any
from uuid import UUID
from tests.generated.plain_calls.prelude import *
journal = Journal(__file__)"""
IMPORTS = {"pydantic": "from tests.generated.plain_calls.models import *", "numpy": "import numpy"}
UNSTORABLE = [": Callable[[str], None] = print", ": Connection | None = None", " = print"]
RAISE = "raise BadLineError('bad ' + 'line', {!r})"
MESSAGE = "bad line"


class Value(NamedTuple):
    """An expression, and what its value has met on its way.

    Attributes:
        text: its source.
        is_json: whether all of it is JSON, apart from its outputs.
        untyped: the functions through whose untyped parameter or result it has come.
        equals: pairs of the name of a class that was given and that of the declared one.
        marks: which outputs of another type it holds ("subclass", "datetime", "misread"); "raises" if it has no value.
    """

    text: str
    is_json: bool = True
    untyped: frozenset = frozenset()
    equals: frozenset = frozenset()
    marks: frozenset = frozenset()


def joined(text, parts, *, is_json=True, untyped=(), equals=(), marks=()):
    """Return a value that is made of others."""
    return Value(
        text,
        is_json and all(part.is_json for part in parts),
        frozenset(untyped).union(*(part.untyped for part in parts)),
        frozenset(equals).union(*(part.equals for part in parts)),
        frozenset(marks).union(*(part.marks for part in parts)),
    )


class Program:
    """A module whose `main` makes the root call. A seed gives the same program in every style.

    Args:
        seed: what is drawn is drawn from it.
        style: "plain", "coroutine", "thread" or "process".
        libraries: which of `IMPORTS` it may use.

    Attributes:
        slots: for a function and a parameter or "return", the value.
        untyped_slots: those of functions that have no annotation, or one that says nothing.
        raising_leaf: the name of the function that raises, if one does.
        blocked: the functions whose arguments need that one.
        is_refusable: whether something was drawn that the queue may refuse.
    """

    def __init__(self, seed, style, libraries=()):
        self.seed, self.style, self.libraries = seed, style, libraries
        self.slots, self.untyped_slots, self.blocked, self.is_refusable = {}, set(), set(), False
        self.names, self._tasks, self._lines = [], [], []
        self._chance = chance = random.Random(seed)
        # Flaws are kept apart, so that a refusal or a failure does not hide what the other programs would show.
        self._flaw = chance.choice(
            [None, None, None, None, "raises", "raises", "untyped", "untyped", "refusable"]
        )
        self._size, self.raising_leaf = chance.randint(1, 8), None
        head = ["from __future__ import annotations"] * self._maybe(0.3)
        head += [HEADER, *(IMPORTS[name] for name in libraries)]
        head += [
            "task = keep_result(RESULTS := {})" if style == "plain" else "from durable_queue import task"
        ]
        self.root = self._call(self._kind(), scope=[])
        self._lines += [f"TASKS = [{', '.join(self._tasks)}]", f"def main(): return {self.root.text}"]
        self.body = "\n".join(self._lines)
        self.source = "\n".join([*head, self.body, ""])

    def _maybe(self, probability):
        return self._chance.random() < probability

    def _kind(self, like=()):
        """Draw a type; often one of those given, so that values are passed on."""
        if like and self._maybe(0.4):
            return self._chance.choice(like)
        if self._flaw == "refusable" and self._maybe(0.4):
            return Kind(self._chance.choice(list(kinds.MISREAD)))
        return kinds.draw_kind(self._chance, self.libraries)

    def _dares(self, probability):
        """Whether to draw something here that the queue may refuse."""
        dares = self._flaw == "refusable" and self._maybe(probability)
        self.is_refusable |= dares
        return dares

    # Values

    def _value(self, kind, scope, *, outputs=True):
        """Draw an output, a parameter of the enclosing function, or a literal that may hold either."""
        if outputs and len(self.names) < self._size and self._maybe(0.3 if kind.parts else 0.55):
            return self._output(kind, scope)
        if (known := [value for other, value in scope if other == kind]) and self._maybe(0.7):
            return self._chance.choice(known)
        return self._container(kind, scope, outputs) if kind.parts else self._scalar(kind)

    def _scalar(self, kind):
        choice, shape = self._chance.choice, kind.shape
        equal = kinds.EQUAL_VALUES.get(shape, []) + kinds.NUMPY_VALUES.get(shape, []) * (
            "numpy" in self.libraries
        )
        if equal and self._maybe(0.2):
            text, given = choice(equal)
            return joined(text, [], is_json=text.startswith("numpy."), equals=[(given, shape)])
        if shape in ("Order", "Animal", "Patch") and self._dares(0.3):
            shape = choice(kinds.SUBCLASSES[shape])
        return Value(choice(kinds.VALUES[shape]), kind.is_json)

    def _container(self, kind, scope, outputs):
        chance, shape, first = self._chance, kind.shape, kind.parts[0]
        if shape == kinds.OPTIONAL:
            return Value("None") if self._maybe(0.25) else self._value(first, scope, outputs=outputs)
        inner = kind.parts if shape in (kinds.PAIR, kinds.BOX) else [first] * chance.choice([0, 1, 2, 2, 3])
        keys = chance.sample(keys, len(keys)) if (keys := kinds.KEYS.get(shape)) else None
        inner = inner[: len(keys or inner)]
        parts = [self._value(one, scope, outputs=outputs and shape != kinds.BOX) for one in inner]
        items = "".join(f"{part.text}, " for part in parts)
        if keys:
            text = (
                "{" + ", ".join(f"{key}: {part.text}" for key, part in zip(keys, parts, strict=False)) + "}"
            )
            if self._maybe(0.15):
                given = chance.choice(list(kinds.EQUAL_DICTS)[: 3 if first.shape == "int" else 2])
                return joined(
                    kinds.EQUAL_DICTS[given].format(text), parts, is_json=False, equals=[(given, "dict")]
                )
            return joined(text, parts, is_json=shape == kinds.BY_TEXT)
        if shape == kinds.LIST:
            return joined(f"[{items[:-2]}]" + " * 2" * self._maybe(0.15), parts)
        if shape == kinds.SEQUENCE and self._maybe(0.5):
            return joined(f"[{items[:-2]}]", parts, equals=[("list", "tuple")])
        return joined(f"{'Box' * (shape == kinds.BOX)}({items[:-1]})", parts, is_json=False)

    def _narrower(self, kind, equals, marks):
        """Draw the type of an output that may stand for `kind`, and add to the lists what that implies."""
        shape = kind.shape
        if shape in kinds.MISREAD and self._dares(0.6):
            marks.append("misread")
            return Kind(self._chance.choice(kinds.MISREAD[shape]))
        if shape == kinds.BOX or self._maybe(0.1 if kind.parts else 0.4):
            return kind
        if shape in kinds.SUBCLASSES:
            marks += ["subclass", *["datetime"] * (shape == "date")]
            return Kind(self._chance.choice(kinds.SUBCLASSES[shape]))
        if shape in kinds.MEMBERS:
            return Kind(self._chance.choice(kinds.MEMBERS[shape]))
        if shape == "float":
            equals += [("int", "float"), ("Level", "float")]
            return Kind("int")
        parts = tuple(self._narrower(part, equals, marks) for part in kind.parts)
        if shape == kinds.SEQUENCE and self._maybe(0.5):
            equals.append(("list", "tuple"))
            return Kind(kinds.LIST, parts)
        return parts[0] if shape == kinds.OPTIONAL and self._maybe(0.5) else Kind(shape, parts)

    def _output(self, kind, scope):
        equals, marks, first = [], [], len(self.names)
        call = self._call(self._narrower(kind, equals, marks), scope)
        # Without an annotation even a JSON value can be misread, and the text of a datetime is not that of a date.
        untyped = {name for name in self.names[first:] if (name, "return") in self.untyped_slots}
        misread = untyped if "misread" in marks else set()
        call = joined(call.text, [call], untyped=misread, equals=equals, marks=marks)
        self.is_refusable |= bool(call.untyped) and "datetime" in call.marks
        is_plain = self.style == "plain"
        if self._flaw in (None, "raises") and self._maybe(0.4 if "raises" in call.marks else 0.1):
            default = self._value(kind, scope, outputs=False)
            form = "or_default(lambda: {}, {})" if is_plain else "{}.output_or({})"
            call = call._replace(marks=call.marks - {"raises"})
            return joined(form.format(call.text, default.text), [call, default])
        return call if is_plain else call._replace(text=f"{call.text}.output")

    # Functions

    def _slot(self, name, slot, kind, values):
        """Draw and return the annotation of a parameter or result; None for none."""
        value = self.slots[name, slot] = joined(slot, values)
        is_harmless = kind.is_json and value.is_json and value.marks <= {"raises"}
        is_changed = self._flaw == "untyped" and (value.is_json or slot == "return")
        if not (self._maybe(0.35) and (is_harmless or is_changed or self._dares(0.5))):
            return str(kind)
        self.untyped_slots.add((name, slot))
        if not is_harmless:
            self.slots[name, slot] = joined(slot, values, untyped=[name])
            self.is_refusable |= not value.is_json or "datetime" in value.marks
        bare = {kinds.LIST: ["list", "list[Any]"], kinds.BY_TEXT: ["dict", "dict[str, Any]"]}
        bare |= {"dict[int, {}]": ["dict"], "Row": ["dict"]}
        return self._chance.choice([None, None, "Any", "object", *bare.get(kind.shape, []) * 2])

    def _parameters(self, name, result, scope):
        """Draw a signature and a call of it.

        Returns:
            The source of each parameter by name, the arguments by position or keyword, and the scope of the body.
        """
        chance, signature, arguments, inner_scope = self._chance, {}, {}, []
        like = [result, *result.parts, *(kind for kind, _ in scope)]

        def add(slot, keys, *, stars="", has_default=False):
            if not keys and not stars and self._maybe(0.4):
                signature[slot] = slot + chance.choice(UNSTORABLE)
                return
            kind = self._kind(like)
            values = [self._value(kind, scope) for _ in keys]
            annotation = self._slot(name, slot, kind, values)
            signature[stars + slot] = stars + slot + (f": {annotation}" if annotation else "")
            if has_default:
                signature[slot] += f" = {self._value(kind, [], outputs=False).text}"
            given = self.slots[name, slot]
            arguments.update(
                {key: given._replace(text=one.text) for key, one in zip(keys, values, strict=True)}
            )
            # Whoever passes on a subclass gives it directly, and a value that became JSON has lost its type.
            if keys and not stars and not given.untyped and not given.marks:
                inner_scope.append((kind, given._replace(is_json=kind.is_json and not given.equals)))

        count = chance.choice([0, 1, 1, 2, 3])
        required, only = chance.randint(0, count), chance.randint(0, count) * self._maybe(0.3)
        by_position = chance.randint(min(only, required), count)
        for index, slot in enumerate("cab"[:count]):
            is_keyword = index >= only and (index < required or self._maybe(0.6))
            add(slot, [index] if index < by_position else [slot] * is_keyword, has_default=index >= required)
            if index + 1 == only:
                signature["/"] = "/"
        if self._maybe(0.15):
            add("rest", range(count, count + chance.randint(0, 2) * (by_position == count)), stars="*")
        for slot in ["y", "x"][: chance.choice([0, 0, 0, 1, 2])]:
            if "*rest" not in signature:
                signature["*"] = "*"
            is_given = self._maybe(0.6)
            add(slot, [slot] * is_given, has_default=not is_given or self._maybe(0.5))
        if self._maybe(0.2):
            # Python also lets a keyword have the name of a parameter that cannot be given by name.
            names = ["zeta", "alpha", "mid", "rest", "more", *"cab"[: min(only, by_position)]]
            add("more", chance.sample(names, chance.randint(0, 3)), stars="**")
        keywords = [key for key in arguments if isinstance(key, str)]
        for key in chance.sample(keywords, len(keywords)):
            arguments[key] = arguments.pop(key)
        return signature, arguments, inner_scope

    def _call(self, kind, scope):
        """Write a new function that returns `kind`, and return the call of it."""
        name = f"f{self.seed}_{len(self.names)}"
        self.names.append(name)
        signature, arguments, inner_scope = self._parameters(name, kind, scope)
        is_blocked = any("raises" in value.marks for value in arguments.values())
        if is_blocked:
            self.blocked.add(name)
        if self._flaw == "raises" and not self.raising_leaf and self._maybe(len(self.names) / self._size):
            self.raising_leaf = name
            body, last = joined("", [], marks=["raises"]), RAISE.format(name)
        else:
            body = self._value(kind, inner_scope)
            last = f"return {body.text}"
        annotation = self._slot(name, "return", kind, [body])
        is_method = self._maybe(0.15)
        self._write(name, signature, f" -> {annotation}" if annotation else "", last, is_method)
        given = ", ".join(f"{key}=" * isinstance(key, str) + value.text for key, value in arguments.items())
        text = f"{self._tasks[-1]}{'.bind' * (self.style != 'plain')}({given})"
        return joined(text, [self.slots[name, "return"]], marks=["raises"] * is_blocked)._replace(
            is_json=True
        )

    def _write(self, name, signature, returns, last, is_method):
        define, wait = ("async def", "await ") if self.style == "coroutine" else ("def", "")
        own = ["self"] * is_method
        decorators, supplied = ["@task", *["@journal.watch"] * self._maybe(0.3)], []
        # A wrapper that begins with *args cannot be told from one that passes everything on.
        if self._maybe(0.15) and next(iter(signature), None) != "*rest":
            supplied = ["session"]
            passed = [
                f"{one}={one}" if one in ("x", "y") else one for one in signature if one not in ("/", "*")
            ]
            decorators.append(f"@supply_{name}")
            self._lines += [
                f"def supply_{name}(function):",
                "    @wraps(function)",
                f"    {define} wrapper({', '.join([*own, *signature.values()])}){returns}:",
                f"        return {wait}function({', '.join([*own, repr('open'), *passed])})",
                "    return wrapper",
            ]
        seen = [one for one in (*own, *supplied, *(one.strip("*/") for one in signature)) if one]
        lines = [
            *decorators,
            f"{define} {name}({', '.join([*own, *supplied, *signature.values()])}){returns}:",
            f"    journal.saw({name!r}, dict({', '.join(f'{one}={one}' for one in seen)}))",
            f"    {last}",
        ]
        if is_method:
            lines = [
                f"class App_{name}(App):",
                *(f"    {line}" for line in lines),
                f"app_{name} = App_{name}('state')",
            ]
        self._lines += lines
        self._tasks.append(f"app_{name}.{name}" if is_method else name)
