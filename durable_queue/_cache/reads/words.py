"""Tells whether the name of a file comes from an argument, as in ``f"data/{name}.txt"``.

Names and arguments are compared as rows of letters and numbers, without a suffix. So ``My Page`` is found in
``my-page.html``, and 7 is found in ``scan007.png``.
"""

# ruff: noqa: PTH109, PTH119 - a Path may raise for a text that is no name

import os
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import date
from itertools import islice
from pathlib import PurePath
from typing import NamedTuple
from uuid import UUID

from durable_queue._cache.files import looks_like_file_name
from durable_queue._core.util.held_paths import members_of, parts_of

type Word = tuple[str, ...]
type Pattern = tuple[str | None, ...]

_TOKEN = re.compile(r"0*(\d+)|([^\W\d_]+)")
_SUFFIX = re.compile(r"(?<=[^\s./\\])\.\d?[A-Za-z]\w{0,7}$")
_MOST_TEXTS = 2000
_LONGEST_TEXT = 500


class Name(NamedTuple):
    """The path of a file, split by the arguments of a call.

    Attributes:
        words: the arguments that are in it.
        pattern: the rest, with None in the place of each.
    """

    words: frozenset[Word]
    pattern: Pattern


class Words:
    """The arguments of a call that may be in the name of a file."""

    def __init__(self, words: Iterable[Word]) -> None:
        self.all = frozenset(words) - {()}
        self._lengths = sorted({len(word) for word in self.all}, reverse=True)

    @classmethod
    def of(cls, arguments: object) -> Words:
        """Return the words at any depth of some arguments."""
        return cls.among(texts_in(arguments))

    @classmethod
    def among(cls, candidates: Iterable[str]) -> Words:
        """Return the words of some texts. One that looks like a path also counts without its folders."""
        texts = [text for text in candidates if len(text) < _LONGEST_TEXT]
        names = [os.path.basename(text) for text in texts if looks_like_file_name(text)]
        return cls(map(_tokens_of_path, [*texts, *names]))

    def split(self, path: str) -> Name:
        """Find the words in a path. Where two overlap, the one that begins first counts, and of those the longer."""
        tokens, index = _tokens_of_path(path), 0
        words, pattern = set(), list[str | None]()
        while index < len(tokens):
            candidates = (tokens[index : index + length] for length in self._lengths)
            if word := next(filter(self.all.__contains__, candidates), None):
                words.add(word)
            pattern.append(None if word else tokens[index])
            index += len(word) if word else 1
        return Name(frozenset(words), tuple(pattern))

    def has_stem_of(self, path: str) -> bool:
        """Whether the name of a file is an argument and a suffix, and nothing else."""
        return _tokens_of_path(os.path.basename(path)) in self.all


def texts_in(value: object) -> Iterator[str]:
    """Yield the short texts, the paths, the whole numbers and the dates at any depth of a value, each as a text."""
    members = (one for part in parts_of([value]) for one in members_of(part))
    for one in islice(members, _MOST_TEXTS):
        if isinstance(one, str):
            if len(one) < _LONGEST_TEXT:
                yield str.__str__(one)
        elif isinstance(one, (PurePath, date, UUID)) or (type(one) is int and one.bit_length() <= 64):
            yield str(one)


def _varying_patterns(names: Iterable[Name]) -> set[Pattern]:
    """Return the patterns that different arguments have filled in.

    One file proves nothing: ``part-1.csv`` may be a constant, although the first row has the number 1.
    """
    counts = Counter(name.pattern for name in set(names) if name.words)
    return {pattern for pattern, count in counts.items() if count > 1}


def owners_of(paths: Collection[str], items: Sequence[Words], literals: Words) -> dict[str, set[int]]:
    """Return the paths that belong to only some items of a batch, each with the indexes of those items.

    A word among the `literals` of the code tells nothing, because any item may fall back on that file.
    """
    common = frozenset.intersection(*(item.all for item in items))
    indexes = defaultdict(set)
    for index, item in enumerate(items):
        for word in item.all - common:
            indexes[word].add(index)
    words = Words(indexes)
    names = {path: words.split(path) for path in paths}
    # ``part-3.csv`` without an item 3 shows that ``part-1.csv`` does not come from the item 1 either.
    unexplained = (name.pattern for name in names.values() if not name.words)
    numbered = {
        tuple(None if str(token).isdigit() else token for token in pattern) for pattern in unexplained
    }
    varying = _varying_patterns(names.values()) - numbered
    owners = {
        path: set().union(*(indexes[word] for word in name.words))
        for path, name in names.items()
        if name.pattern in varying
    }
    # Where most items have no file of their own, the few matches are chance.
    if 2 * len(set().union(*owners.values())) <= len(items):
        return {}
    shared = {path for path in owners if names[path].words <= literals.all or literals.has_stem_of(path)}
    return {path: found for path, found in owners.items() if path not in shared}


def _tokens_of_path(path: str) -> Word:
    # The working directory may have an argument in it by chance.
    with suppress(FileNotFoundError):
        path = path.removeprefix(os.getcwd() + os.sep) if os.path.isabs(path) else path  # noqa: PTH117
    stem = _SUFFIX.sub("", path).casefold()
    return tuple(number or letters for number, letters in _TOKEN.findall(stem))
