"""Modules with a function ``f``, each with one edit, which is written ``«before¦after»``.

As a program, this prints the digest of each module.
"""

import marshal
import os
import re
import sys
from contextlib import contextmanager
from types import ModuleType
from unittest.mock import patch

from durable_queue._cache.code.code import Code

PRELUDE = """\
import abc, argparse, collections, configparser, contextlib, dataclasses, datetime, decimal, enum, functools
import logging, math, operator, os, pathlib, re, sys, textwrap, threading, types, typing
import attrs
from durable_queue import task
"""

READ = "\ndef f(): return X"
CALL = "\ndef f(): return g()"
MAKE = "\ndef f(): return C()"
OTHER = "other = types.ModuleType('other')\n"

CODE = {
    "constant": "def f(): return «1¦2»",
    "type of a constant": "def f(): return «1¦1.0»",
    "bool for a number": "def f(): return («1¦True», 2)",
    "sign of zero": "def f(): return «0.0¦-0.0»",
    "operator": "def f(a=1): return a «+¦-» 1",
    "comparison": "def f(a=1): return a «<¦<=» 1",
    "order of variables": "def f(a=1, b=2): return «a - b¦b - a»",
    "method name": "def f(a='a'): return a.«upper¦lower»()",
    "keyword": "def f(): return dict(«a¦b»=1)",
    "format": "def f(a='a'): return f'{a«!r¦!s»}'",
    "indentation": "def f(a=0):\n if a:\n  a += 1\n« ¦» a += 2\n return a",
    "extent of try": "def f():\n« int()\n try:¦ try:\n  int()»\n  str()\n except OSError: pass",
    "set in the code": "def f(a=1): return a in {'a', 'b', «'c'¦'d'»}",
    "default": "def f(a=«1¦2»): return a",
    "keyword default": "def f(*, a=«1¦2»): return a",
    "annotation": "def f(a: «int¦float» = 1): return a",
    "docstring, which may be a prompt": "def f():\n '«a¦b»'\n return f.__doc__",
    "inner function": "def f(): return (lambda: «1¦2»)()",
    "object of a library with only settings": "X = textwrap.TextWrapper(width=«1¦2»)" + READ,
    "helper": "def g(): return «1¦2»" + CALL,
    "helper of two helpers": "def h(): return «1¦2»\ndef a(): return h()\ndef b(): return h()\n"
    "def f(): return a() + b()",
    "class of two helpers": "class C: n = «1¦2»\ndef a(): return C.n\ndef b(): return C.n\ndef f(): return a() + b()",
    "helper of a helper": "def h(): return «1¦2»\ndef g(): return h()" + CALL,
    "helper in a comprehension": "def g(): return «1¦2»\ndef f(): return list(g() for _ in 'a')",
    "helper in an inner class": "def g(): return «1¦2»\ndef f():\n class C: a = g()\n return C.a",
    "helper as a default": "def g(): return «1¦2»\ndef f(a=g): return a()",
    "helper in a table": "X = {'a': lambda: «1¦2»}" + READ,
    "helper by its name": "def g(): return «1¦2»\ndef f(): return globals()['g']()",
    "mutual recursion": "def g(n=1): return f(0) + «1¦2»\ndef f(n=1): return n and g()",
    "task as a helper": "@task\ndef g() -> int: return «1¦2»" + CALL,
    "version of such a task": "@task(cache=True, version=«1¦2»)\ndef g() -> int: return 1" + CALL,
    "task itself": "def g(): return «1¦2»\n@task(cache=True)\ndef f() -> int: return g()",
    "lru_cache": "@functools.lru_cache\ndef g(): return «1¦2»" + CALL,
    "contextmanager": "@contextlib.contextmanager\ndef g(): yield «1¦2»" + CALL,
    "singledispatch": "@functools.singledispatch\ndef g(a): pass\n@g.register\ndef _(a: int): return «1¦2»\n"
    "def f(): return g(1)",
    "partial": "g = functools.partial(max, 0, «1¦2»)" + CALL,
    "decorator": "def d(g): return functools.wraps(g)(lambda: g() + «1¦2»)\n@d\ndef f(): return 1",
    "under a decorator of another module": OTHER + "exec('def d(g): return lambda: g()', vars(other))\n"
    "def g(): return «1¦2»\n@other.d\ndef f(): return g()",
    "another import": "from math import «floor¦ceil» as g\ndef f(): return g(1.5)",
    "another module": "import «math¦cmath» as X" + READ,
    "method": "class C:\n def m(self): return «1¦2»" + MAKE,
    "method of a base": "class B:\n def m(self): return «1¦2»\nclass C(B): pass" + MAKE,
    "base": "class C(«list¦dict»): pass" + MAKE,
    "metaclass": "class M(type):\n def __call__(cls): return «1¦2»\nclass C(metaclass=M): pass" + MAKE,
    "property": "class C:\n @property\n def m(self): return «1¦2»" + MAKE,
    "cached_property": "class C:\n @functools.cached_property\n def m(self): return «1¦2»" + MAKE,
    "staticmethod": "class C:\n @staticmethod\n def m(): return «1¦2»" + MAKE,
    "classmethod": "class C:\n @classmethod\n def m(cls): return «1¦2»" + MAKE,
    "abstract class": "class C(abc.ABC):\n def m(self): return «1¦2»" + MAKE,
    "class attribute": "class C: a = «1¦2»\ndef f(): return C.a",
    "class of an instance": "class C:\n def m(self): return «1¦2»\nX = C()\ndef f(): return X.m()",
    "class of an argument": "class C:\n def m(self): return «1¦2»\ndef f(a: list[C] | None = None): pass",
    "class in a string annotation": "class C: a = «1¦2»\ndef f(a: 'list[C]' = ()): pass",
    "class in a forward reference": "class C: a = «1¦2»\ndef f(a: typing.Optional['C'] = None): pass",
    "dataclass": "@dataclasses.dataclass\nclass C:\n a: object = object()\n b: int = «1¦2»" + MAKE,
    "factory": "@dataclasses.dataclass\nclass C: a: int = dataclasses.field(default_factory=lambda: «1¦2»)"
    + MAKE,
    "attrs": "@attrs.frozen\nclass C: a: int = «1¦2»" + MAKE,
    "named tuple": "class C(typing.NamedTuple): a: int = «1¦2»" + MAKE,
    "enum": "class E(enum.Enum): a = «1¦2»\ndef f(): return E.a",
    "order of an enum": "class E(enum.Enum): «a = 1; b = 2¦b = 2; a = 1»\ndef f(): return list(E)",
    "method as the task": "class C:\n def f(self): return self.m()\n def m(self): return «1¦2»\nf = C().f",
    "task method": "class C:\n @task\n def f(self) -> int: return self.a\nc = C()\nc.a = «1¦2»\nf = c.f",
    "callable as the task": "def g(): return «1¦2»\nclass C:\n def __call__(self): return g()\nf = C()",
}

VALUES = {
    value: f"X = {value}{READ}"
    for value in (
        "«1¦2»",
        "«1¦'1'»",
        "«None¦False»",
        "10**5000 + «1¦2»",
        "[10**5000, «1¦2»]",
        "'\\ud800«a¦b»'",
        "b'«a¦b»'",
        "«[1]¦(1,)»",
        "«[[1], 2]¦[[1, 2]]»",
        "«('ab', 'c')¦('a', 'bc')»",
        "{'a': [«1¦2»]}",
        "«{'a': 1, 'b': 2}¦{'b': 2, 'a': 1}»",
        "{'a', 'b', 'c', '«d¦e»'}",
        "{('a', 'b'), frozenset('cde'), ('f', «1¦2»)}",
        "[«1¦2»]; X.append(X)",
        "«[[]] * 2¦[[], []]»",
        "range(«1¦2»)",
        "slice(«1¦2»)",
        "collections.deque(maxlen=«1¦2»)",
        "collections.defaultdict(«int¦list»)",
        "types.MappingProxyType({'a': «1¦2»})",
        "types.SimpleNamespace(a=«1¦2»)",
        "argparse.Namespace(a=«1¦2»)",
        "configparser.ConfigParser(); X.read_string('[a]\\nb = «1¦2»')",
        "pathlib.Path('«a¦b»')",
        "re.compile('a', «re.I¦re.M»)",
        "re.compile('«a¦b»').match",
        "decimal.Decimal('«1.0¦1.00»')",
        "datetime.date(2020, 1, «1¦2»)",
        "datetime.datetime(2020, 1, 1, tzinfo=datetime.timezone(datetime.timedelta(hours=«1¦2»)))",
        "operator.itemgetter(«1¦2»)",
        "logging.«INFO¦DEBUG»",
        "re.«I¦M»",
        "str.«lower¦upper»",
        "int.«__add__¦__sub__»",
    )
}

GLOBALS = VALUES | {
    "read by a helper": "X = «1¦2»\ndef g(): return X" + CALL,
    "read by a method": "X = «1¦2»\nclass C:\n def m(self): return X" + MAKE,
    "one option": "X = argparse.Namespace(a=«1¦2»)\ndef f(): return X.a",
    "instance": "class C: pass\nX = C()\nX.a = «1¦2»" + READ,
    "slots": "class C: __slots__ = ('a',)\nX = C()\nX.a = «1¦2»" + READ,
    "behind a property": "class C:\n a = property(lambda self: self.b)\nX = C()\nX.b = «1¦2»\ndef f(): return X.a",
    "attribute of a function": "def g(): return g.a\ng.a = «1¦2»" + CALL,
    "closure": "def make(a): return lambda: a\nf = make(«1¦2»)",
    "setting of another module": OTHER + "other.A = «1¦2»\ndef f(): return other.A",
    "environment": "os.environ['SIZE'] = '«1¦2»'\ndef f(): return os.getenv('SIZE')",
    "environment through a helper": "os.environ['SIZE'] = '«1¦2»'\ndef g(name): return os.getenv(name)\n"
    "def f(): return g('SIZE')",
    "client that the program sets": "X = «None¦threading.Lock()»" + READ,
    "setting that the code may assign": "X = «None¦1»\ndef f():\n global X\n X = X or 2\n return X",
    "setting of a cached_property": "class C:\n a = functools.cached_property(int)\nX = C()\nX.a = «1¦2»"
    + READ,
    "setting with the name of a lazy client": "X = «1¦2»\ndef make():\n X = threading.Lock()\n def g():\n"
    "  nonlocal X\n  X = X or threading.Lock()\n return g\ng = make()\ndef f(): return g(), X",
    "tally that is read": "X = [«1¦2»]\ndef f():\n X.append(0)\n return X[0]",
    "tally that a helper reads": "X = «1¦2»\ndef g(): return X\ndef f():\n global X\n X += 1\n return g()",
    "amount of an update": "X = «1¦2»\ndef f():\n a = [0]\n a[0] += X\n return a",
    "key of an update": "X = «0¦1»\ndef f():\n a = [0, 0]\n a[X] += 1\n return a",
    "source of an assignment": "X = «1¦2»\ndef f():\n a = [0]\n a[0] = X + 1\n return a",
    "update that may miss its key": "X = {'«a¦b»': 0}\ndef f():\n try: X['a'] += 1\n except KeyError: return 1",
    "update that picks its target": "A, B = [], []\nX = [«A¦B»]\ndef f():\n X[0] += [1]\n return A, B",
    "own method named add": "class C:\n def add(self): return self.a\nX = C()\nX.a = «1¦2»\ndef f(): return X.add()",
}

if sys.version_info >= (3, 15):  # noqa: UP036 - `.ci/windows` may have to test with Python 3.14
    GLOBALS["frozendict"] = "X = frozendict(a=«1¦2»)" + READ

WITH_LIBRARIES = {
    "pydantic field": "import pydantic\nclass C(pydantic.BaseModel): a: int = pydantic.Field(3, gt=«1¦2»)"
    + MAKE,
    "pydantic validator": "import pydantic\nclass C(pydantic.BaseModel):\n a: int = 1\n"
    " @pydantic.field_validator('a')\n def v(cls, a): return «1¦2»" + MAKE,
    "pydantic instance": "import pydantic\nclass C(pydantic.BaseModel): a: int\nX = C(a=«1¦2»)" + READ,
    "middle of an array": "import numpy\nX = numpy.zeros(5000)\nX[2500] = «1¦2»" + READ,
    "shape of an array": "import numpy\nX = numpy.zeros(«(2, 3)¦(3, 2)»)" + READ,
    "array in an object": "import numpy\nX = numpy.polynomial.Polynomial([«1¦2»])" + READ,
    "numpy function": "from numpy import «sin¦cos» as X" + READ,
    "cell of a table": "import pandas\nX = pandas.DataFrame({'a': ['«a¦b»']})" + READ,
    "column of a table": "import pandas\nX = pandas.DataFrame({'«a¦b»': [1]})" + READ,
}

HARMLESS = {
    "comment": "def f():\n« # why\n¦» return 1",
    "lines above": "«¦\n\n\n»def g(): return 1" + CALL,
    "lines above a class": "«¦\n\n»@dataclasses.dataclass\nclass C:\n a: int = 1\n def m(self): pass" + MAKE,
    "lines above an inner class": "def f():\n«¦\n\n» class C: a: int = 1\n return C",
    "line breaks": "def f(a=1, b=2): return max(a,« ¦\n»b)",
    "statements on one line": "def f(a=1):\n b = a«; ¦\n »return b",
    "line break in a try": "def f():\n try:« ¦\n  »return int()\n except OSError: pass",
    "quotes": "def f(): return «'a'¦\"a\"»",
    "unused function": "def g(): return «1¦2»\ndef f(): return 1",
    "unused global": "X = «1¦2»\ndef f(): return 1",
    "global with the name of an attribute": "real = «1¦2»\ndef f(a=1): return a.real",
    "global with the name of a parameter": "a = «1¦2»\ndef f(a=1): return a",
    "order of methods": "class C:\n« def a(s): pass\n def b(s): pass¦ def b(s): pass\n def a(s): pass»"
    + MAKE,
    "order of a set": "X = «{0, 8, 16}¦{16, 8, 0}»" + READ,
    "another option": "X = argparse.Namespace(a=1, verbose=«True¦False»)\ndef f(): return X.a",
    "another variable of the environment": "os.environ['OTHER'] = '«1¦2»'\ndef f(): return os.getenv('SIZE')",
    "retries": "@task(cache=True, retries=«1¦2»)\ndef f() -> int: return 1",
    "version that is spelled out": "@task«¦(version=1)»\ndef g() -> int: return 1" + CALL,
    "own version, which is compared apart": "@task(version=«1¦2»)\ndef f(n=0) -> int: return n and f(0)",
    "option of the cache": "@task(cache=«True¦'arguments'»)\ndef f() -> int: return 1",
    "helper that becomes cached": "@task«¦(cache=True)»\ndef g() -> int: return 1" + CALL,
    "function of another module": OTHER + "exec('def g(): return «1¦2»', vars(other))\ng = other.g" + CALL,
    "state of a lock": "X = threading.Lock()«¦; X.acquire()»" + READ,
    "logger": "X = logging.getLogger('edits'); X.setLevel(«10¦20»)\ndef f(): X.debug('a')",
    "client that is made on first use": "X = «None¦threading.Lock()»\ndef g():\n global X\n X = X or threading.Lock()\n"
    "def f(): return g(), X",
    "client of a cached_property": "class C:\n a = functools.cached_property(lambda _: threading.Lock())\n"
    "X = C()«¦; X.a»" + READ,
    "later class of attrs": "@attrs.frozen\nclass C: a: int = 1\n@attrs.frozen\nclass «A¦B»: pass" + MAKE,
    "list of calls": "X = [«¦1»]\ndef f(): X.append(1)",
    "number of calls": "X = «0¦1»\ndef f():\n global X\n X += 1",
    "counter of calls": "X = collections.Counter(«¦'a'»)\ndef f(): X['a'] += 1",
}


def sides(edit):
    """Return the source before and after an edit."""
    return [re.sub(r"«(.*?)¦(.*?)»", side, edit, flags=re.DOTALL) for side in (r"\1", r"\2")]


@contextmanager
def function_of(source, *, from_bytecode=False):
    """Load a module, and give its ``f``."""
    code = compile(PRELUDE + source, "edited.py", "exec")
    module = sys.modules["edited"] = ModuleType("edited")
    try:
        with patch.dict(os.environ):
            exec(marshal.loads(marshal.dumps(code)) if from_bytecode else code, vars(module))
            yield module.f
    finally:
        del sys.modules["edited"]


def digest_of(source, **options):
    with function_of(source, **options) as function:
        return Code(function).digests.digest


def all_digests(*, with_libraries, **options):
    edits = CODE | GLOBALS | HARMLESS | (WITH_LIBRARIES if with_libraries else {})
    return [f"{digest_of(sides(edit)[0], **options)} {name!a}" for name, edit in edits.items()]


if __name__ == "__main__":
    print(*all_digests(with_libraries="libraries" in sys.argv, from_bytecode=True), sep="\n")
