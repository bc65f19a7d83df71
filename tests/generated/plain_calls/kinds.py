"""The types that programs are drawn from, and their values, as source text."""

from typing import NamedTuple

JSON_VALUES = {
    "int": ["0", "7", "-3", "2**70"],
    "float": ["1.5", "2.0", "-0.0", "1e22", "0.1", "float('nan')", "float('inf')", "float('-inf')"],
    "str": ["''", "'text'", "'10'", "'aGk='", "'NaN'", """'{"$float": "NaN"}'""", r"'é\x00'"],
    "bool": ["True", "False"],
    "int | str": ["5", "'5'"],
    "float | str": ["float('nan')", "'NaN'", "float('inf')", "'Infinity'"],
    "dict[str, str]": ["{'$float': 'NaN'}", "{'$$float': '-Infinity'}"],
    "Row": ["{'title': 't', 'page': 2}", "{'page': 1, 'note': 'n', 'title': 'u'}"],
}
OTHER_VALUES = {
    "Decimal": ["Decimal('1.50')", "Decimal('-2E+3')"],
    "bytes": ["b''", "b'hello'", r"b'\xff\x00'"],
    "timedelta": ["timedelta(0)", "timedelta(days=-2, microseconds=5)"],
    "datetime": [
        "datetime(2030, 1, 2, 3, tzinfo=UTC)",
        "datetime.fromisoformat('2001-02-03T04:05+05:45')",
        "datetime(2030, 1, 2)",
        "datetime(1999, 12, 31, 23, 59, 59, 1)",
    ],
    "date": ["date(2024, 2, 29)"],
    "Path": ["Path('a/b.txt')", "Path()"],
    "UUID": ["UUID(int=5)"],
    "Color": ["Color.RED", "Color.GREEN"],
    "Level": ["Level.LOW", "Level.HIGH"],
    "set[int]": ["set()", "{10, 2, 33}"],
    "set[float]": ["{2.5, float('nan'), float('-inf')}"],
    "frozenset[Color]": ["frozenset(Color)"],
    "Point": ["Point(2, 1.0)", "Point(2, float('nan'))"],
    "Order": ["Order(100)"],
    "DiscountedOrder": ["DiscountedOrder(100)", "DiscountedOrder(100, {'spring': 30, 'member': 5})"],
    "Animal": ["Animal('Rex')"],
    "Cat": ["Cat('Tom')"],
    "Dog": ["Dog('Rex')"],
    "Cat | Dog": ["Cat('Tom')", "Dog('Rex')"],
}
MODEL_VALUES = {
    "Patch": ["Patch()", "Patch(email=None)", "Patch(addresses={'z': Address(city='Bonn'), 'a': Address()})"],
    "AdminPatch": ["AdminPatch(name='Ada')", "AdminPatch(level=3)"],
}
VALUES = JSON_VALUES | OTHER_VALUES | MODEL_VALUES

SUBCLASSES = {
    "Order": ["DiscountedOrder"],
    "Animal": ["Cat", "Dog", "Cat | Dog"],
    "Patch": ["AdminPatch"],
    "int": ["Level"],
    "date": ["datetime"],
}
MEMBERS = {"int | str": ["int", "str"], "Cat | Dog": ["Cat", "Dog"]}
MISREAD = {"timedelta": ["int", "float"], "int": ["timedelta"], "float": ["timedelta"], "bytes": ["str"]}
"""For a declared type, the outputs whose stored form would pass for it."""

EQUAL_VALUES = {"float": [("3", "int")], "int": [("Level.HIGH", "Level")]}
"""For a declared type, values of another class that are equal to one of its own, with the name of that class."""
NUMPY_VALUES = {
    "int": [("numpy.int64(4)", "int64")],
    "float": [
        ("numpy.float64(0.1)", "float64"),
        ("numpy.float32(0.5)", "float32"),
        ("numpy.float64('nan')", "float64"),
        ("numpy.float32('-inf')", "float32"),
    ],
    "bool": [("numpy.True_", "bool")],
}
EQUAL_DICTS = {
    "OrderedDict": "OrderedDict({})",
    "defaultdict": "defaultdict(list, {})",
    "Counter": "Counter({})",
}

LIST, SEQUENCE, TUPLE, PAIR = "list[{}]", "Sequence[{}]", "tuple[{}, ...]", "tuple[{}, {}]"
OPTIONAL, BOX, BY_TEXT = "{} | None", "Box[{}]", "dict[str, {}]"
KEYS = {
    BY_TEXT: ["'b'", "'a'", "'10'", "'2'", "'long key'", "'$output'", "''"],
    "dict[int, {}]": ["1", "2", "10", "11", "-1"],
    "dict[float, {}]": ["0.5", "float('nan')", "float('inf')"],
    "dict[Color, {}]": ["Color.RED", "Color.GREEN"],
}
CONTAINERS = [LIST, LIST, SEQUENCE, TUPLE, PAIR, OPTIONAL, BOX, BY_TEXT, *KEYS]


class Kind(NamedTuple):
    """A type: a key of `VALUES`, or one of `CONTAINERS` with the kinds of its parts."""

    shape: str
    parts: tuple["Kind", ...] = ()

    def __str__(self):
        return self.shape.format(*self.parts)

    @property
    def is_json(self):
        return self.shape in (*JSON_VALUES, LIST, OPTIONAL, BY_TEXT) and all(
            one.is_json for one in self.parts
        )


def draw_kind(chance, libraries, depth=2):
    if depth and chance.random() < 0.45:
        shape = chance.choice(CONTAINERS)
        parts = tuple(draw_kind(chance, libraries, depth - 1) for _ in range(shape.count("{}")))
        return parts[0] if shape == parts[0].shape == OPTIONAL else Kind(shape, parts)
    pools = [
        JSON_VALUES,
        OTHER_VALUES,
        ["Order", "Animal", "date", "int"],
        *[MODEL_VALUES] * ("pydantic" in libraries),
    ]
    return Kind(chance.choice(list(chance.choice(pools))))
