"""Draw a program, and write it down either with tasks or with plain calls.

The task functions form a pipeline for each input file, and one of them joins the pipelines. The first argument of each
call is a label. Only equal calls share a label. Each task has a name that is unique in its run.
The root adds its own number to the option that it passes on, and shows the pieces that it uses in its result.
"""

from dataclasses import dataclass
from random import Random

from tests.generated.cached_programs.pieces import (
    CODE,
    FILES,
    MODULES,
    SET_IN_MAIN_BLOCK,
    SETTINGS,
    UNCOMPARED,
    Piece,
    uncompared_names,
)

SCRIPT = MODULES[-1]
PRELUDE = """\
import argparse, dataclasses, enum, functools, hashlib, http.client, logging, os
from pathlib import Path
"""

# The parameters and the result of a task function, and its body. `$` is a text of all that it depends on.
FUNCTIONS = {
    "read": ("source: Path", "str", "return text(source) + $"),
    "measure": ("source: Path", "str", "return str(len(text(source))) + $"),
    "copy": ("source: Path, target: Path", "Path", "return probe().put(target, text(source) + $)"),
    "extend": ("source: str", "str", "return source + $"),
    "save": ("source: str, target: Path", "Path", "return probe().put(target, source + $)"),
    "join": ("source: list[str]", "str", "return repr(source) + $"),
    "gather": (
        "source: dict[str, list[Path]]",
        "str",
        "return repr([text(one) for one in source['all']]) + $",
    ),
    "check": ("source: Path", "None", "assert text(source) + $"),
}

TWIN = " again"
"""Ends the name of the second of two equal calls."""

MOST_UNCOMPARED = 3
"""An error would shorten a longer list of names."""

FIRST_PIECE = 10
"""No argument has such a number. A file with an argument in its name would count as one of the call's own files."""


@dataclass(eq=False)
class Function:
    name: str
    kind: str
    uses: list[Piece]
    cache: bool | str = False
    takes_option: bool = False
    """Whether its calls give the parameter `option`, or leave it to the default."""
    is_called_twice: bool = False
    runs_in_process: bool = False
    version: int | None = None
    default: int = 0
    number: int = 0
    comments: int = 0

    @property
    def is_refused(self):
        """Whether a call that misses has to fail, because the function reads what cannot be compared."""
        return self.cache is True and not self.version and bool(uncompared_names(self))

    def dependencies(self):
        """Return an expression for a text of all that the function depends on."""
        used = [one.expression_in(SCRIPT) for one in self.uses]
        return f"repr([{self.number}, option, {', '.join(used)}])"

    def source(self, *, is_plain):
        parameters, result, body = FUNCTIONS[self.kind]
        options = f"cache={self.cache!r}"
        options += f", version={self.version}" if self.version else ""
        options += ", run_in='process'" if self.runs_in_process else ""
        return (
            "# A comment.\n" * self.comments
            + ("" if is_plain else f"@task({options})\n")
            + f"def {self.name}(label: str, {parameters}, option: int = {self.default}) -> {result}:\n"
            + "    with probe().watched(label):\n"
            + f"        {body.replace('$', self.dependencies())}"
        )

    def calls(self, label, source, *, is_plain):
        """Return the statements that put the result of a call into `value`, and that of its twin into `others`."""
        arguments = [label, f"{{'all': {source}}}" if self.kind == "gather" else source]
        if self.kind in ("copy", "save"):
            arguments.append(f"Path('out', {label})")
        if self.takes_option:
            arguments.append("option")
        form = "plain({name}, {function}, {arguments})"
        if not is_plain:
            form = "{function}.bind({arguments}).options(name={name}).output"
        first, twin = (
            form.format(name=name, function=self.name, arguments=", ".join(arguments))
            for name in (label, f"{label} + {TWIN!r}")
        )
        return [f"others.append({twin})"] * self.is_called_twice + [f"value = {first}"]


class Program:
    """A script with its modules.

    Args:
        chance: draws it.
        has_pool: whether some of its functions have `run_in="process"`.
        share_of_arguments: how likely a cached function is to have `cache="arguments"`.

    Attributes:
        functions: the task functions other than the root.
    """

    def __init__(self, chance: Random, *, has_pool, share_of_arguments):
        self._chance, self._share_of_arguments = chance, share_of_arguments
        self.pieces = []
        for module in sorted(chance.choices(range(len(MODULES)), k=chance.randint(4, 8))):
            kind = self._draw_kind()
            uses = self._some_pieces() if "$" in kind.definition else []
            self.pieces.append(Piece(self._next_name(), kind, MODULES[module], uses, chance.random() < 0.3))
        self._share_of_cached = chance.choice([0, 0.5, 0.5, 0.8, 1, 1])
        self.stages, has_path = [], True
        for number in range(chance.randint(1, 3)):
            kind = chance.choice(["read", "measure", "copy"] if has_path else ["extend", "save"])
            has_path = FUNCTIONS[kind][1] == "Path"
            self.stages.append(self._draw_function(kind, number))
        self.checks = [self._draw_function("check", 0)] if chance.random() < 0.4 else []
        self.last = self._draw_function("gather" if has_path else "join", 0)
        self.functions = [*self.checks, *self.stages, self.last]
        self.root = Function("root", "root", self._some_pieces())
        if has_pool:
            name = self._next_name()
            self.pieces.append(Piece(name, SET_IN_MAIN_BLOCK, SCRIPT, number=chance.randint(0, 1)))
            in_pool = chance.choice([one for one in self.functions if one.cache] or self.functions)
            for function in self.functions:
                function.runs_in_process = function is in_pool or chance.random() < 0.2
                if chance.random() < 0.7:
                    function.uses.append(self.pieces[-1])

    def draw_cache(self):
        return "arguments" if self._chance.random() < self._share_of_arguments else True

    def _next_name(self):
        return f"PIECE_{FIRST_PIECE + len(self.pieces)}"

    def _draw_kind(self):
        has_room = sum(one.kind is UNCOMPARED for one in self.pieces) < MOST_UNCOMPARED
        groups = [CODE, SETTINGS, FILES, [UNCOMPARED]]
        [group] = self._chance.choices(groups, [13, 4, 3, has_room])
        return self._chance.choice(group)

    def _draw_function(self, kind, number):
        chance = self._chance
        function = Function(f"{kind}_{number}", kind, self._some_pieces(), takes_option=chance.random() < 0.3)
        if chance.random() < self._share_of_cached:
            function.cache = self.draw_cache()
            # A twin that writes a file could do so while the next stage reads that file.
            function.is_called_twice = FUNCTIONS[kind][1] != "Path" and chance.random() < 0.3
        if function.is_refused and chance.random() < 0.5:
            function.version = 1
        return function

    def _some_pieces(self):
        return self._chance.sample(self.pieces, min(len(self.pieces), self._chance.randint(1, 2)))

    def function_of(self, name):
        """Return the function of a label, or of the name of a task."""
        return next(one for one in self.functions if one.name == name.removesuffix(TWIN).partition("-")[0])

    def labels(self, inputs):
        each = [f"{one.name}-{file.name}" for file in inputs for one in (*self.checks, *self.stages)]
        return [*each, self.last.name]

    def inputs_of(self, label, inputs):
        """Return the labels of the calls whose results a call takes, given the input files."""
        function = self.function_of(label)
        if function is self.last:
            return [f"{self.stages[-1].name}-{file.name}" for file in inputs]
        before = self.stages[: self.stages.index(function)] if function in self.stages else []
        return [label.replace(function.name, one.name) for one in before[-1:]]

    def environment(self):
        return {one.name: str(one.number) for one in self.pieces if one.kind in SETTINGS}

    def files(self):
        """Return the text of each module, and of each file that a piece reads, by its path."""
        modules = {f"{module.replace('.', '/')}.py": self._module(module) for module in MODULES[:-1]}
        read = {name: text for piece in self.pieces for name, text in piece.files().items()}
        return {"kit/__init__.py": "", **modules, **read, f"{SCRIPT}.py": self.script(is_plain=False)}

    def _module(self, module, functions=()):
        pieces = [one for one in self.pieces if one.module == module]
        imports = {used.import_in(module) for one in (*pieces, *functions) for used in one.uses}
        return PRELUDE + "".join(sorted(imports)) + "".join(f"{one.source()}\n" for one in pieces)

    def script(self, *, is_plain):
        """Return the script. The plain one makes each call through a global `plain(name, function, *arguments)`."""

        def calls(function, source):
            return function.calls(f"'{function.name}-' + file.name", source, is_plain=is_plain)

        for_file = [line for one in self.checks for line in (*calls(one, "file"), "others.append(value)")]
        for_file += ["value = file", *(line for one in self.stages for line in calls(one, "value"))]
        root = [
            f"option, own = option + {self.root.number}, {self.root.dependencies()}",
            "ends, others = [], []",
            "for file in inputs():",
            *(f"    {line}" for line in (*for_file, "ends.append(value)")),
            *self.last.calls(repr(self.last.name), "ends", is_plain=is_plain),
            "return [value, own, *others]",
        ]
        main = [f"{one.name} = {one.number}" for one in self.pieces if one.kind is SET_IN_MAIN_BLOCK]
        return "\n".join(
            [
                "from tests.generated.cached_programs.probe import inputs, probe, text",
                "" if is_plain else "from durable_queue import task",
                self._module(SCRIPT, [*self.functions, self.root]),
                *(one.source(is_plain=is_plain) for one in self.functions),
                "# A comment.\n" * self.root.comments + ("" if is_plain else "@task"),
                "def root(label: str, option: int) -> list[str | None]:",
                "    with probe().watched(label):",
                *(f"        {line}" for line in root),
                "if __name__ == '__main__':",
                *(f"    {line}" for line in (*main, "pass" if is_plain else "probe().main(root)")),
            ]
        )
