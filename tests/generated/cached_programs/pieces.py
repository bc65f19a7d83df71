"""The pieces that a generated program is made of, such as helpers, classes and settings.

Each piece has a number that can be edited. It shows that number in its value, together with the values of the earlier
pieces that it uses. So every edit changes the result of each function that reaches the piece.
"""

from dataclasses import dataclass, field
from typing import NamedTuple


class Kind(NamedTuple):
    """A way to write a piece. In its texts, `@` is the piece's name, `#` its number, and `$` what it uses."""

    definition: str
    expression: str
    file: tuple[str, str] | None = None
    """The name and the text of a file that has the number."""


CODE = [
    Kind("def @():\n    return [#, $]", "@()"),
    Kind("def @(n=#):\n    return [n, $]", "@()"),
    Kind("@ = {'a': lambda: [#, $]}", "@['a']()"),
    Kind("def @_():\n    return [#, $]\n@ = functools.lru_cache(@_)", "@()"),
    Kind("def @_(@_n):\n    return lambda: [@_n, $]\n@ = @_(#)", "@()"),
    Kind("@ = functools.partial(lambda n: [n, $], #)", "@()"),
    Kind("def @():\n    yield from ([n, $] for n in [#])", "list(@())"),
    Kind("class @:\n    def get(self):\n        return [#, $]", "@().get()"),
    Kind("class @:\n    n = #\n    get = property(lambda self: [self.n, $])", "@().get"),
    Kind("class @_:\n    def get(self):\n        return [#, $]\nclass @(@_):\n    pass", "@().get()"),
    Kind(
        "class @_:\n    n: int\n    def get(self):\n        return [self.n, $]\n@ = dataclasses.dataclass(@_)(#)",
        "@.get()",
    ),
    ENUM := Kind(
        "class @(enum.Enum):\n    A = #\n    def get(self):\n        return [self.value, $]", "@.A.get()"
    ),
    Kind("@ = #", "@"),
    Kind("@ = {'a': [#]}", "@['a']"),
    Kind("@ = {'a', 'b', 'c#'}", "sorted(@)"),
    Kind(
        "def @():\n    import @_module\n    return @_module.get()",
        "@()",
        ("@_module.py", "def get():\n    return #\n"),
    ),
    # A logger and a client are no reason to refuse a function. The client never connects.
    Kind("@_log = logging.getLogger('@')\ndef @():\n    @_log.debug('a call')\n    return [#, $]", "@()"),
    Kind("@_api = http.client.HTTPConnection('localhost')\ndef @():\n    return [#, @_api.port, $]", "@()"),
]

SETTINGS = [
    Kind("@ = int(os.environ['@'])", "@"),
    Kind("@ = argparse.Namespace(n=os.environ['@'])", "@.n"),
    Kind("class @:\n    n = os.environ['@']", "@.n"),
    Kind("def @():\n    return os.environ['@']", "@()"),
]
"""These take their number from the environment."""

FILES = [
    Kind("@ = Path('@.txt')", "@.read_text()", ("@.txt", "#")),
    Kind("@ = '@.txt'", "Path(@).read_text()", ("@.txt", "#")),
    Kind("def @():\n    return Path('@.txt').read_text()", "@()", ("@.txt", "#")),
]
"""These read their number from a file."""

# A `struct.Struct` would not do, because Python shows its size as an attribute.
UNCOMPARED = Kind("@ = hashlib.sha256(b'#')", "@.hexdigest()[:4]")
"""The cache cannot see this number. It has to refuse a function that reaches the piece and has no `version`."""

SET_IN_MAIN_BLOCK = Kind("@ = 0", "@")
"""The main block of the script sets this global to its number. A pool process skips that block, and sees 0."""

MODULES = ["kit.tools", "helpers", "program"]
"""Each module imports only from those before it. The last one is the script."""


@dataclass(eq=False)
class Piece:
    name: str
    kind: Kind
    module: str
    uses: list["Piece"] = field(default_factory=list)
    is_qualified: bool = False
    """Whether other modules write `helpers.PIECE_1` and not `PIECE_1`."""
    number: int = 0
    comments: int = 0

    def most_names(self):
        """Return how many names an edit of the piece may count as. One piece can be spelled in several ways."""
        return (1 + self.is_qualified) * (2 if self.kind is ENUM else 1)

    def import_in(self, module):
        if module == self.module:
            return ""
        return f"import {self.module}\n" if self.is_qualified else f"from {self.module} import {self.name}\n"

    def expression_in(self, module):
        prefix = f"{self.module}." if self.is_qualified and module != self.module else ""
        return self.kind.expression.replace("@", prefix + self.name)

    def source(self):
        used = ", ".join(one.expression_in(self.module) for one in self.uses)
        return "# A comment.\n" * self.comments + self._filled(self.kind.definition).replace("$", used)

    def files(self):
        return dict([map(self._filled, self.kind.file)]) if self.kind.file else {}

    def _filled(self, text):
        return text.replace("@", self.name).replace("#", str(self.number))


def reached_from(user):
    """Return the pieces that a function or a piece uses, directly or through others."""
    return list(dict.fromkeys(piece for one in user.uses for piece in (one, *reached_from(one))))


def uncompared_names(user):
    return {one.name for one in reached_from(user) if one.kind is UNCOMPARED}
