"""Draw a program, and write it down either with tasks or with plain calls.

A program has pieces, such as helpers, classes and settings. Each has a number that can be edited, and shows that number
in its value, together with the values of the earlier pieces that it uses. The task functions form a pipeline for each
input file, and one of them joins the pipelines. The first argument of each call is a label that is unique in its run.
"""

from dataclasses import dataclass
from random import Random

PRELUDE = """\
import argparse, dataclasses, enum, functools, os
from pathlib import Path
from tests.cached_programs.probe import inputs, put, text, watched
"""

# The definition of a piece, and the expression that uses it. `@` is its name, `#` its number, and `$` what it uses.
CODE = [
    ("def @():\n    return [#, $]", "@()"),
    ("def @(n=#):\n    return [n, $]", "@()"),
    ("@ = {'a': lambda: [#, $]}", "@['a']()"),
    ("def @_():\n    return [#, $]\n@ = functools.lru_cache(@_)", "@()"),
    ("def @_(n):\n    return lambda: [n, $]\n@ = @_(#)", "@()"),
    ("@ = functools.partial(lambda n: [n, $], #)", "@()"),
    ("def @():\n    yield from ([n, $] for n in [#])", "list(@())"),
    ("class @:\n    def get(self):\n        return [#, $]", "@().get()"),
    ("class @:\n    n = #\n    get = property(lambda self: [self.n, $])", "@().get"),
    ("class @_:\n    def get(self):\n        return [#, $]\nclass @(@_):\n    pass", "@().get()"),
    (
        "class @_:\n    n: int\n    def get(self):\n        return [self.n, $]\n@ = dataclasses.dataclass(@_)(#)",
        "@.get()",
    ),
    ("class @(enum.Enum):\n    A = #\n    def get(self):\n        return [self.value, $]", "@.A.get()"),
    ("@ = #", "@"),
    ("@ = {'a': [#]}", "@['a']"),
    ("@ = {'a', 'b', 'c#'}", "sorted(@)"),
]
SETTINGS = [
    ("@ = int(os.environ['@'])", "@"),
    ("@ = argparse.Namespace(n=os.environ['@'])", "@.n"),
    ("class @:\n    n = os.environ['@']", "@.n"),
]

# The parameter and the result of a task function, and its body. `$` is a text of all that it depends on.
FUNCTIONS = {
    "read": ("source: Path", "str", "return text(source) + $"),
    "measure": ("source: Path", "str", "return str(len(text(source))) + $"),
    "copy": ("source: Path, target: Path", "Path", "return put(target, text(source) + $)"),
    "extend": ("source: str", "str", "return source + $"),
    "save": ("source: str, target: Path", "Path", "return put(target, source + $)"),
    "join": ("source: list[str]", "str", "return repr(source) + $"),
    "gather": (
        "source: dict[str, list[Path]]",
        "str",
        "return repr([text(one) for one in source['all']]) + $",
    ),
}


@dataclass
class Piece:
    name: str
    kind: tuple[str, str] | str
    """One of `CODE` or `SETTINGS`, or the key of one of `FUNCTIONS`."""
    uses: list["Piece"]
    number: int = 0
    comments: int = 0
    is_cached: bool = False
    takes_option: bool = False

    def state(self):
        """Return all that the behaviour of the piece depends on."""
        return self.name, self.number, [one.state() for one in self.uses]

    def expression(self):
        return self.kind[1].replace("@", self.name)

    def source(self, *, is_plain):
        used = ", ".join(one.expression() for one in self.uses)
        comments = "# A comment.\n" * self.comments
        if self.kind not in FUNCTIONS:
            definition = self.kind[0].replace("@", self.name).replace("#", str(self.number))
            return comments + definition.replace("$", used)
        parameters, result, body = FUNCTIONS[self.kind]
        body = body.replace("$", f"repr([{self.number}, option, {used}])")
        return (
            f"{comments}{'@plain' if is_plain else f'@task(cache={self.is_cached})'}\n"
            f"def {self.name}(label: str, {parameters}, option: int = 0) -> {result}:\n"
            f"    with watched(label, locals()):\n        {body}"
        )

    def call(self, label, source, *, is_plain):
        arguments = [label, f"{{'all': {source}}}" if self.kind == "gather" else source]
        if self.kind in ("copy", "save"):
            arguments.append(f"Path('out', {label})")
        if self.takes_option:
            arguments.append("option")
        return self.name + ("({})" if is_plain else ".bind({}).output").format(", ".join(arguments))


class Program:
    def __init__(self, chance: Random):
        self.pieces = []
        for number in range(chance.randint(4, 9)):
            kind = chance.choice(SETTINGS if chance.random() < 0.25 else CODE)
            self.pieces.append(Piece(f"PIECE_{number}", kind, self._some(chance) if "$" in kind[0] else []))
        self.functions = []
        share_of_cached = chance.choice([0.5, 0.8, 1])
        has_path = True
        for number in range(length := chance.randint(2, 4)):
            if number == length - 1:
                kind = "gather" if has_path else "join"
            else:
                kind = chance.choice(["read", "measure", "copy"] if has_path else ["extend", "save"])
            has_path = FUNCTIONS[kind][1] == "Path"
            function = Piece(f"{kind}_{number}", kind, self._some(chance))
            function.is_cached = chance.random() < share_of_cached
            function.takes_option = chance.random() < 0.4
            self.functions.append(function)

    def _some(self, chance):
        return chance.sample(self.pieces, min(len(self.pieces), chance.randint(1, 2)))

    def function_of(self, label):
        return next(one for one in self.functions if one.name == label.partition("-")[0])

    def environment(self):
        return {one.name: str(one.number) for one in self.pieces if one.kind in SETTINGS}

    def source(self, *, is_plain=False):
        *stages, last = self.functions
        pipeline = "file"
        for stage in stages:
            pipeline = stage.call(f"'{stage.name}-' + file.name", pipeline, is_plain=is_plain)
        joined = last.call(repr(last.name), f"[{pipeline} for file in inputs()]", is_plain=is_plain)
        return "\n".join(
            [
                PRELUDE + ("" if is_plain else "from durable_queue import task"),
                *(one.source(is_plain=is_plain) for one in (*self.pieces, *self.functions)),
                f"{'' if is_plain else '@task'}\ndef root(label: str, option: int) -> str:",
                f"    with watched(label, {{}}):\n        return {joined}\n",
            ]
        )
