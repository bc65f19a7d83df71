"""Writes the label of a large value piece by piece, because the whole label can take several times the value's memory.

Digests are a stored format, so the pieces must add up to the very same bytes as the whole label.
"""

from collections.abc import Callable, Iterator
from operator import length_hint
from typing import Any

PIECE = 100_000
"""About how many characters are written at once."""

_MOST_KEPT = 8_000_000
"""A label of up to this many bytes is kept, which saves the time to write it again."""


class LongLabel:
    """A label in pieces. A digest has the size of a label before its bytes, so a very long one is written twice.

    Args:
        write: yields the pieces for the value.
        value: what the label describes.

    Attributes:
        size: the number of its bytes.
    """

    def __init__(self, write: Callable[[Any], Iterator[str | bytes]], value: object) -> None:
        self._write, self._value = write, value
        self._kept: list[bytes] = []
        self.size = self._length = 0
        for piece in write(value):
            self._kept.append(encoded := _encode(piece))
            self._length += len(piece)
            self.size += len(encoded)
            if self.size > _MOST_KEPT:
                self._kept.clear()

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._kept or map(_encode, self._write(self._value)))


def text_in_pieces(text: str) -> Iterator[bytes]:
    """Yield the label of a text."""
    yield b"str "
    for start in range(0, len(text), PIECE):
        yield _encode(text[start : start + PIECE])


def length_of(scalars: tuple[object, ...]) -> int:
    """Estimate the length of the `repr` of some scalars."""
    return sum(map(length_hint, scalars), 4 * len(scalars))


def repr_in_pieces(scalars: tuple[object, ...]) -> Iterator[str]:
    """Yield the `repr` of a tuple of scalars."""
    yield "("
    yield from _items_in_pieces(scalars)
    yield ",)" if len(scalars) == 1 else ")"


def _items_in_pieces(scalars: tuple[object, ...]) -> Iterator[str]:
    length = length_of(scalars)
    if length <= 2 * PIECE:
        yield repr(list(scalars))[1:-1]
    elif len(scalars) == 1:
        yield from _quoted_in_pieces(scalars[0])
    else:
        step = max(1, len(scalars) * PIECE // length)
        for start in range(0, len(scalars), step):
            if start:
                yield ", "
            yield from _items_in_pieces(scalars[start : start + step])


def _quoted_in_pieces(text: Any) -> Iterator[str]:
    """Yield the `repr` of a str or of bytes."""
    single, double = ("'", '"') if type(text) is str else (b"'", b'"')
    # `repr` chooses its quotes by the whole text. With the other quote at its end, each piece gets the same choice.
    other = single if single in text and double not in text else double
    opening = repr(other)[:-2]
    yield opening
    for start in range(0, len(text), PIECE):
        yield repr(text[start : start + PIECE] + other)[len(opening) : -2]
    yield opening[-1]


def _encode(piece: str | bytes) -> bytes:
    return piece.encode("utf-8", "surrogatepass") if isinstance(piece, str) else piece
