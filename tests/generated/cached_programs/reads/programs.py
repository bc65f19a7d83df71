"""Draws a program with one or two cached functions, and writes it down with or without the queue.

A function returns a list of texts: one for its argument, and one for each of the ways that it uses.
"""

from dataclasses import dataclass

from tests.generated.cached_programs.reads import ways
from tests.generated.cached_programs.reads.ways import ARGUMENTS, SLOTS, Way

SCRIPT = "program.py"

_PRELUDE = """\
import asyncio, contextlib, functools, glob, importlib, json, os, subprocess, sys, tempfile, threading, zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
"""

_FORMS = {
    "function": "def {name}(row: {annotation}) -> list[str]:\n    return {name}_of(row)",
    "coroutine": "async def {name}(row: {annotation}) -> list[str]:\n"
    "    await asyncio.sleep(0)\n"
    "    return {name}_of(row)",
    "coroutine with a thread": "async def {name}(row: {annotation}) -> list[str]:\n"
    "    return await asyncio.to_thread({name}_of, row)",
    "batch": "def {name}(rows: list[{annotation}]) -> list[list[str]]:\n"
    "    return [{name}_of(row) for row in rows]",
}


@dataclass(eq=False)
class Use:
    """A way with a folder of its own, and a number that can be edited."""

    name: str
    title: str
    way: Way
    is_in_helpers: bool = False
    has_number_in_global: bool = False
    has_table: bool = False
    """Whether a table gives the slot of a row, or else a hash."""
    number: int = 0

    def paths(self, patterns, keys):
        names = (one.format(key=key, slot=slot) for one in patterns for key in keys for slot in SLOTS)
        return [f"{self.name}/{name}" for name in dict.fromkeys(names)]

    def source(self, keys):
        table = {key: SLOTS[(index // 2 + self.number) % 3] for index, key in enumerate(keys)}
        slot = "WAY_TABLE[key]" if self.has_table else f"{SLOTS}[zlib.crc32(key.encode()) % 3]"
        expression = self.way.expression.replace("SLOT", slot).replace("FIRST", repr(keys[0]))
        number = "WAY_NUMBER" if self.has_number_in_global else self.number
        lines = [
            f"# {self.title}",
            self.way.definition,
            f"WAY_NUMBER = {self.number}",
            f"WAY_TABLE = {table}",
            "def WAY_value(key):",
            f"    return [str({number}), {expression if self.way.output else f'repr({expression})'}]",
        ]
        return "\n".join(lines).replace("WAY", self.name) + "\n"


@dataclass(eq=False)
class Function:
    name: str
    form: str
    uses: list[Use]
    """The first one is that of its argument."""
    number: int = 0

    @property
    def has_keeper(self):
        return any(one.way.keeps for one in self.uses)

    @property
    def is_exact(self):
        """Whether the cache can tell which files each row has used."""
        is_clear = self.form != "batch" or all(one.way.is_clear_in_batch for one in self.uses)
        return is_clear and not self.has_keeper

    def source(self, argument, *, is_plain):
        values = [f"[str({self.number}), repr({argument.way.expression})]"]
        values += [f"{one.name}_value(key)" for one in self.uses[1:]]
        decorators = "@task(cache=True, retries=0)\n" + "@batched(4)\n" * (self.form == "batch")
        return (
            f"def {self.name}_of(row):\n"
            f"    key = {argument.to_key}\n"
            f"    driver().note({self.name!r}, key)\n"
            f"    return {' + '.join(values)}\n"
            + ("" if is_plain else decorators)
            + _FORMS[self.form].format(name=self.name, annotation=argument.annotation)
            + "\n"
        )


class Program:
    """A script and its module of helpers.

    Attributes:
        keys: those of all rows that a run may have.
        uses: the first one has the files that the arguments name.
    """

    def __init__(self, chance):
        title = chance.choice(list(ARGUMENTS))
        self._argument = ARGUMENTS[title]
        self.keys = list("123456") if title == "number" else ["ann", "bob", "cyd", "dan", "eve", "fay"]
        groups = [ways.WITHOUT_KEEPER, ways.SLOW, ways.MEMOS, ways.OTHER_KEEPERS]
        weights = [20, 1, 0, 0] if chance.random() < 0.35 else [6, 0.3, 14, 6]
        drawn = []
        for name in ["alpha", "beta", "gamma"][: chance.randint(1, 3)]:
            [group] = chance.choices(groups, weights)
            flags = (chance.random() < 0.5 for _ in range(3))
            drawn.append(Use(name, *chance.choice(list(group.items())), *flags))
        self.uses = [Use("rows", f"{title} as the argument", self._argument.way), *drawn]
        self.functions = [self._draw_function(chance, "first", drawn)]
        # Two functions that write one output would spoil it for each other.
        if (shared := [one for one in drawn if not one.way.output]) and chance.random() < 0.5:
            some = chance.sample(shared, chance.randint(1, len(shared)))
            self.functions.append(self._draw_function(chance, "second", some))

    def _draw_function(self, chance, name, uses):
        [form] = chance.choices(list(_FORMS), [4, 1, 1, 2])
        # S29.27: in a batch of the rows 1, 2 and 3, files with these numbers count as the files of those rows.
        if form == "batch" and self.keys[0] == "1" and any("part-1.txt" in one.way.files for one in uses):
            form = next(iter(_FORMS))
        return Function(name, form, [self.uses[0], *uses])

    def files(self, *, is_plain=False):
        """Return the text of each module by its name."""
        helpers = [one for one in self.uses[1:] if one.is_in_helpers]
        script = [
            _PRELUDE,
            "" if is_plain else "from durable_queue import batched, task\n",
            "from tests.generated.cached_programs.reads.driving import driver\n",
            *(f"from helpers import {one.name}_value\n" for one in helpers),
            *(one.source(self.keys) for one in self.uses[1:] if one not in helpers),
            *(one.source(self._argument, is_plain=is_plain) for one in self.functions),
            "if __name__ == '__main__':\n",
            f"    driver().{'call' if is_plain else 'run'}(globals(), lambda key: {self._argument.of_key})\n",
        ]
        return {
            "helpers.py": _PRELUDE + "".join(one.source(self.keys) for one in helpers),
            SCRIPT: "".join(script),
        }
