"""A large value is digested in pieces. The expected digests were taken of whole labels, so do not record them anew."""

import tracemalloc
from datetime import date
from types import SimpleNamespace

import pytest

from durable_queue._cache.code.parts import Parts

pytestmark = pytest.mark.medium

ODD = "é\\\n\ud83d\ude00😀\0 word"
SIZE = 3_000_000


def texts(count=300):
    return [f"{number} é".ljust(SIZE // count) for number in range(count)]


def digest_of(value):
    return Parts(lambda: None).digest_again(value)


VALUES = {
    "text": lambda: ODD * 20_000,
    "bytes": lambda: bytes(range(256)) * 1_000,
    "tuple of one": lambda: (ODD * 20_000,),
    "quotes": lambda: [start + "x" * 200_001 + end for start in "'\"x" for end in "'\"\\"],
    "quotes in bytes": lambda: [b"'" + b"\xff" * 200_001 + end for end in (b"", b'"')],
    "written twice": lambda: ["\0" * 21_000] * 100,
    "keys": lambda: dict.fromkeys([None, True, float("nan"), float("nan"), "2", *range(2, 60)], ODD * 300),
    "rows": lambda: [{"day": date(2020, 1, 1), "tags": {number, "a"}} for number in range(600)],
    "set": lambda: {start + ODD * 300 + str(number) for start in "'\"\nx" for number in range(20)},
    "no JSON at the end": lambda: [*[ODD * 300] * 60, b""],
    "too many digits at the end": lambda: [*[ODD * 300] * 60, 10**5_000],
}
EXPECTED = {
    "text": "1b56f648e8652186",
    "bytes": "e26a9bafd225057f",
    "tuple of one": "95df82e7561d59c8",
    "quotes": "a2c077be7d7bab81",
    "quotes in bytes": "a527a5adc5149c65",
    "written twice": "96459750e7cc0522",
    "keys": "93089715a89fbf20",
    "rows": "2c97c31550bcce16",
    "set": "b6e8b442ba020e9d",
    "no JSON at the end": "43157d9f974d49ae",
    "too many digits at the end": "d6710fd3d0ea55a2",
}


@pytest.mark.parametrize("name", VALUES)
def test_a_large_value_keeps_its_digest(name):
    """S29.20."""
    assert digest_of(VALUES[name]()) == EXPECTED[name]


SHAPES = {
    "list": texts,
    "tuple": lambda: tuple(texts()),
    "dict": lambda: dict(enumerate(texts())),
    "set": lambda: set(texts()),
    "text": lambda: "x" * SIZE,
    "bytes": lambda: b"x" * SIZE,
    "few texts": lambda: texts(3),
    "nested rows": lambda: {"train": [{"texts": [text]} for text in texts()]},
    "attribute": lambda: SimpleNamespace(text="x" * SIZE),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_a_digest_takes_far_less_memory_than_the_value(shape, monkeypatch):
    monkeypatch.setattr("durable_queue._cache.code.labels._MOST_KEPT", 100_000)
    value = SHAPES[shape]()

    tracemalloc.start()
    try:
        digest_of(value)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < SIZE / 2


def test_the_keys_of_a_long_dict_are_not_hashed_again():
    hashed = []

    class Key(str):
        __slots__ = ()

        def __hash__(self):
            hashed.append(self)
            return super().__hash__()

    value = {Key(number): number for number in range(60)}
    hashed.clear()

    digest_of(value)

    assert hashed == []
