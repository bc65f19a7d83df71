"""Damages stored texts and facts, mostly so that they stay JSON and reach the reader of tags."""

import json
import re

from tests.generated.values import classes, traps

HUGE = 10**12

NAMES = (
    *(
        "tuple",
        "set",
        "frozenset",
        "deque",
        "range",
        "dict",
        "frozendict",
        "Counter",
        "OrderedDict",
        "ChainMap",
    ),
    *("defaultdict", "bytes", "date", "datetime", "time", "timedelta", "Decimal", "UUID", "Path", "sentinel"),
    *(
        "facts",
        "list",
        "eval",
        "",
        ":",
        "a:",
        ":a",
        "builtins:",
        "builtins:bytes",
        "builtins:range",
        "this:s",
    ),
    *("builtins:int", "builtins:list", "collections:deque", "numpy:ndarray", "numpy:void", "numpy:str_"),
    *(
        f"{classes.__name__}:{name}"
        for name in (*vars(classes), "Outer.Inner", "Colour.RED", "Point.__init__")
    ),
    *traps.NAMES,
)

ARGUMENTS = (
    *("()", "(", ")", "(0)", "(-1)", "(1,2,0)", "(0,1,1,1)", f"({HUGE})", f"(0,{HUGE},1)", f"({'9' * 5000})"),
    *("(list)", "(eval)", "(range)", f"({traps.NAMES[0]})", "+keys", "+keys+keys", "(int)+keys"),
)

NOTES = (
    *(
        "[Europe/Berlin]",
        "[Europe]",
        "[../zone]",
        "[/zone]",
        "[this/s]",
        "[tzdata.zi]",
        "[]",
        "[",
        "]",
        "[\0]",
    ),
    *("[_fold=1]", "[_fold=2]", "[_name=]", "[_name=%ff%00]", "[UTC]" * 1000, "+23:59", "Z"),
)

SCALARS = (
    *(
        None,
        True,
        0,
        -1,
        1.5,
        HUGE,
        -HUGE,
        10**400,
        1e308,
        "",
        "a",
        "\ud800",
        "AAAAAAAAAAA=",
        "1E+999999999",
        "sNaN",
    ),
    *("0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59-23:59", "2030-01-31", "09:00", "file://%ff", "this"),
    *("|O", "|O8", "|V8", "<f8", "<U0", "|S0", f"<U{HUGE}", "<M8[x]", "<f8,<f8", *traps.NAMES),
)

VALUES = (
    *([], {}, [[]], [1, 2], [[1, 2]], {"a": 1}, {"$float": "NaN"}, {"$py.tuple": []}, {"content": 1}),
    *([-1], [-1, -1], [HUGE], [0, HUGE], [HUGE, HUGE], [1] * 100),
    {"bytes": "", "dtype": "<f8", "shape": [0, HUGE]},
    {"bytes": "", "dtype": "|S0", "shape": [HUGE]},
    {"$py.numpy:ndarray": {"bytes": "", "dtype": "<f8", "shape": [HUGE, 0]}},
    {f"$py.range(0,{HUGE},1)": []},
)

FACTS = ("unset", "extraKeys", "exact", "asIs", "madeBy", "converted", "makers", "class")


class Mutator:
    """Takes a random generator, and the names of the registered functions, which some facts have."""

    def __init__(self, random, functions):
        self._random, self._choice = random, random.choice
        self._words = ["offsets", "content", "price", "Labelled", "Point", *random.sample(functions, 5)]

    def text(self, text):
        for _ in range(self._choice((1, 1, 2, 3))):
            text = self._once(text)
        return text

    def facts(self, text):
        if self._random.random() < 0.3:
            return self.text(text or "{}")
        return json.dumps(self._with_fact(json.loads(text or "{}")))

    def _with_fact(self, node):
        if self._random.random() < 0.5:
            step = self._choice([".value", ".0", ".1", ".content", *(key for key in node if key[0] == ".")])
            return node | {step: self._with_fact(node.get(step, {}))}
        words = self._choice((self._words, self._words, SCALARS, VALUES))
        return node | {self._choice(FACTS): self._random.sample(words, self._choice((0, 1, 2)))}

    def _once(self, text):
        try:
            if self._random.random() < 0.9:
                return as_stored(self._somewhere(json.loads(text)))
        except ValueError, RecursionError:
            pass
        start = self._random.randint(0, len(text))
        piece = self._choice(
            ("", " ", '"', "\\", "}", ",", '"$py.set": [],', '{"$py.', "NaN", "1e999", text[start:])
        )
        if self._random.random() < 0.2:
            opening, closing = self._choice(
                [('{"$py.tuple": [', "]}"), ('{"$py.facts": [', ",{}]}"), ("[", "]")]
            )
            depth = self._choice((20, 150, 400, 3000))
            return opening * depth + text + closing * depth
        return text[:start] + piece + text[start + self._choice((0, 1, 5)) :]

    def _somewhere(self, data):
        if not (data and isinstance(data, dict | list)) or self._random.random() < 0.3:
            return self._changed(data)
        step = self._choice(list(data) if isinstance(data, dict) else range(len(data)))
        data[step] = self._somewhere(data[step])
        return data

    def _changed(self, data):
        choice = self._choice
        if self._random.random() < 0.5:
            if data and isinstance(data, dict):
                key = choice(list(data))
                return {self._key(key) if one == key else one: member for one, member in data.items()}
            if isinstance(data, str):
                return choice((data, data.partition("[")[0])) + choice(NOTES)
            if isinstance(data, list):
                return choice((data[1:], data * 2, data[::-1]))
        return choice(
            (
                choice(SCALARS),
                choice(VALUES),
                {f"$py.{choice(NAMES)}": data},
                {f"$py.{choice(NAMES[:11])}{choice(ARGUMENTS)}": data},
                {"$py.facts": [data, self._with_fact({})]},
                {"$py.dict+keys": {as_stored(data): data}},
                [data],
            )
        )

    def _key(self, key):
        if not key.startswith("$py."):
            return self._once(key)
        return self._choice((f"$py.{self._choice(NAMES)}", key.partition("(")[0] + self._choice(ARGUMENTS)))


def as_stored(data):
    """Return the text of some JSON, in which each key that looks like a tag or a mark is one."""
    text = json.dumps(data, separators=(",", ":"))
    return re.sub(r'(\{"\$(?:py\.[^"\\]*|float)":)', r"\1 ", text)
