"""Late and lazy imports, secrets, clients and defaults."""

import sys
from pathlib import Path

import pytest

from durable_queue import forget
from tests.cache.in_a_script.rows import Rows, put, row_function
from tests.helpers.platforms import needs_lazy_imports
from tests.script.edited import ADVICE, function

pytestmark = pytest.mark.medium

CLEAN = "def clean(text): return text{}\n"


@pytest.fixture
def unload():
    """Return a function that forgets the modules which a test writes itself, as the end of a process would."""

    def unload():
        for name in [name for name in sys.modules if name.startswith(("tools", "large_library"))]:
            del sys.modules[name]

    yield unload
    unload()


IMPORTS = {
    "in the function": ("", "import tools.text\ntools.text.clean(row)"),
    "name in the function": ("", "from tools.text import clean\nclean(row)"),
    "module in the function": ("", "from tools import text\ntext.clean(row)"),
    "through another module": ("", "from tools import front\nfront.clean(row)"),
    "computed name": ("import importlib", "importlib.import_module('tools.' + 'text'.lower()).clean(row)"),
    "computed name of a loaded module": (
        "import importlib, tools.text",
        "importlib.import_module('tools.' + 'text'.lower()).clean(row)",
    ),
    "relative name of a loaded module": (
        "import importlib, tools.text",
        "importlib.import_module('.' + 'text'.lower(), 'tools').clean(row)",
    ),
    "module as a value": ("from tools import text\nSTEPS = [text]", "STEPS[0].clean(row)"),
    "at the top": ("import tools.text", "tools.text.clean(row)"),
    "lazy submodule": ("lazy import tools.text", "tools.text.clean(row)"),
    "lazy name": ("lazy from tools.text import clean", "clean(row)"),
}


@pytest.mark.parametrize("has_init", [True, False], ids=["package", "folder"])
@pytest.mark.parametrize(("definitions", "body"), IMPORTS.values(), ids=IMPORTS)
def test_an_edit_of_an_own_module_is_noticed_however_it_is_imported(
    edited, unload, definitions, body, has_init
):
    """S29.4, S29.5."""
    put({"tools/front.py": "from .text import clean", "tools/other.py": ""})
    if has_init:
        put({"tools/__init__.py": ""})
    rows, runs = Rows(edited, definitions + row_function(body)), []
    for edit in "", "", ".upper()":
        put({"tools/text.py": CLEAN.format(edit), "tools/other.py": f"RUN = {len(runs)}"})
        unload()
        runs.append((*rows.run(), rows.last.warnings))

    assert runs == [(["a", "b"], ["a", "b"], []), (["a", "b"], [], []), (["A", "B"], ["a", "b"], [])]


def test_a_module_that_is_imported_late_is_named_and_its_comments_do_not_count(edited):
    """S29.4, S29.11: a hit does not import it."""
    rows = Rows(edited, row_function("import helper\nhelper.clean(row)"), helper=CLEAN.format(""))
    rows.run()
    rows.modules["helper"] += "# A comment."
    assert (rows.run()[1], "helper" in sys.modules) == ([], False)

    rows.modules["helper"] = CLEAN.format(" * 2")
    rows.run()

    assert rows.last.lines == [f"f runs again, because the module helper has changed.{ADVICE}"]


def test_a_module_counts_as_it_was_loaded(edited, unload):
    """S29.4: the loaded module is not replaced by an edit of its file."""
    put({"tools/text.py": CLEAN.format("")})
    rows = Rows(edited, row_function("import tools.text\ntools.text.clean(row)"), rows="a")
    rows.run()
    put({"tools/text.py": CLEAN.format(".upper()")})
    rows.rows = "b"
    assert rows.run()[0] == ["b"]

    unload()

    assert rows.run()[0] == ["B"]


@pytest.fixture
def library(monkeypatch, unload):
    put({"site-packages/large_library.py": "embed, other, SIZE = len, str, 1\nclass Table: pass"})
    monkeypatch.syspath_prepend(Path("site-packages").absolute())


@needs_lazy_imports
@pytest.mark.parametrize(
    ("definitions", "body"),
    [
        ("lazy import large_library", "large_library.embed(row) * large_library.SIZE"),
        ("lazy from large_library import embed", "embed(row)"),
        ("lazy import large_library as l\ndef g(row, table: l.Table = None): return l.embed(row)", "g(row)"),
        ("lazy import large_library, absent", "absent.embed(row) if not row else large_library.embed(row)"),
    ],
)
def test_a_hit_loads_no_lazy_library(edited, library, unload, definitions, body):
    """S29.5: the second function is first looked at when the first one has loaded the library."""
    rows = Rows(edited, definitions + row_function(body) + row_function(body, name="g2"), rows="a")
    call = "g2.bind(str_of.bind(f.bind(row).output).output)"
    rows.source += "@task(cache=True)\ndef str_of(number: int) -> str: return str(number)"
    assert rows.run(call) == ([1], ["1", "a"])
    unload()

    assert (rows.run(call), "large_library" in sys.modules) == (([1], []), False)


def test_a_lazy_import_counts_by_its_name(edited, library, unload):
    """S29.5."""
    for name, result in ("embed", 1), ("other", "a"):
        unload()
        assert edited(f"lazy from large_library import {name} as g" + function("g('a')")).result == result


SECRETS = {
    "environment": ("", "os.environ['API_KEY']"),
    "global": ("OPENAI_API_KEY = '{}'", "OPENAI_API_KEY"),
    "token": ("TOKEN = '{}'", "TOKEN"),
    "any name": ("KEY = os.environ['API_KEY']", "KEY"),
    "in a text": ("URL = 'https://example.com?key=' + os.environ['API_KEY']", "URL"),
    "header": ("HEADERS = dict(Authorization='Bearer {}')", "HEADERS"),
    "option": ("import argparse\nOPTIONS = argparse.Namespace(api_key='{}')", "OPTIONS"),
    "own client": ("class Api:\n def __init__(self): self.api_key = '{}'\nAPI = Api()", "API"),
    "in an address": ("import io\nAPI = io.StringIO()\nAPI.url = 'http://a:{}@host/'", "API"),
    "pydantic": pytest.param(
        "import pydantic\nSIGN_IN = pydantic.SecretStr('{}')", "SIGN_IN", marks=pytest.mark.integration
    ),
}


@pytest.mark.parametrize(("definitions", "body"), SECRETS.values(), ids=SECRETS)
def test_another_secret_repeats_nothing(edited, monkeypatch, definitions, body):
    """S29.5."""
    calls = []
    for secret in "first-0123456789abcdef", "second-0123456789abcdef":
        monkeypatch.setenv("API_KEY", secret)
        calls.append(edited(definitions.format(secret) + function(f"bool({body})")).calls)

    assert calls == [1, 0]


VALUES = {
    "key of a row": "KEY = '{}'",
    "token of a model": "KEY = dict(pad_token='<{}>')",
    "key for signing": "KEY = dict(SECRET_KEY='{}-0123456789abcdef')",
    "t-string": "LANGUAGE = '{}'\nKEY = t'in {{LANGUAGE}}'",
    "format": "KEY = struct.Struct('{}'.replace('one', 'H').replace('two', 'h'))",
    "precision": "import decimal\nKEY = decimal.Context(prec=ord('{}'[0]))",
    "host": "import http.client\nKEY = http.client.HTTPConnection('{}.invalid')",
    "httpx": pytest.param(
        "import httpx\nKEY = httpx.Client(base_url='http://{}.invalid')", marks=pytest.mark.integration
    ),
    "filter of Jinja": pytest.param(
        "import jinja2\nKEY = jinja2.Environment()\nKEY.filters['mark'] = '{}'.join",
        marks=pytest.mark.integration,
    ),
    "template from a string": pytest.param(
        "import jinja2\nKEY = jinja2.Template('{}')", marks=pytest.mark.integration
    ),
    "size of a font": pytest.param(
        "from PIL import ImageFont\nKEY = ImageFont.load_default(ord('{}'[0]))", marks=pytest.mark.integration
    ),
    "statement": pytest.param(
        "import sqlalchemy\nKEY = sqlalchemy.text('select {}')", marks=pytest.mark.integration
    ),
    "adapter of a type": pytest.param(
        "import pydantic, typing\nKEY = pydantic.TypeAdapter(typing.Literal['{}'])",
        marks=pytest.mark.integration,
    ),
    "model of a client": "import io\nKEY = io.StringIO()\nKEY.model = '{}'",
    "image": pytest.param(
        "from PIL import Image\nKEY = Image.new('L', (1, 1), ord('{}'[0]))", marks=pytest.mark.integration
    ),
}


@pytest.mark.parametrize("definitions", VALUES.values(), ids=VALUES)
def test_another_value_or_address_repeats_the_call(edited, definitions):
    """S29.5."""
    runs = [edited(definitions.format(word) + function("KEY is None")) for word in ("one", "one", "two")]

    assert [(one.calls, one.warnings) for one in runs] == [(1, []), (0, []), (1, [])]
    assert runs[2].lines[0].startswith("f runs again, because KEY has changed")


WITH_DEFAULTS = function(
    "repr((language, size))", parameters="text: str, language: str = 'en', size: object = 1"
)


@pytest.mark.parametrize("other", ["'a'", "'a', 'en'", "'a', size=1, language='en'"])
def test_a_default_that_is_spelled_out_makes_the_same_call(edited, other):
    """S29.2, S29.24."""
    edited(WITH_DEFAULTS, "f.bind('a', language='en')")
    assert edited(WITH_DEFAULTS, f"f.bind({other})").calls == 0

    assert forget(eval(f"f.bind({other})", vars(edited.load(WITH_DEFAULTS))), edited.storage) == 1

    assert edited(WITH_DEFAULTS, "f.bind('a', language='en')").calls == 1


def test_by_arguments_a_call_that_passes_a_value_keeps_its_result_when_the_default_changes(edited):
    """S29.2, S29.12."""
    source = WITH_DEFAULTS.replace("cache=True", "cache='arguments'")
    edited(source, "f.bind('a', 'en')")
    source = source.replace("= 'en'", "= 'de'")

    assert [edited(source, call)[:2] for call in ("f.bind('a', 'en')", "f.bind('a')")] == [
        ("('en', 1)", 0),
        ("('de', 1)", 1),
    ]


def test_the_result_for_an_earlier_default_is_not_that_of_the_new_one_spelled_out(edited):
    """S29.2, S29.12."""
    source = WITH_DEFAULTS.replace("cache=True", "cache='arguments'")
    edited(source, "f.bind('a')")

    assert edited(source.replace("= 'en'", "= 'de'"), "f.bind('a', 'de')").result == "('de', 1)"


def test_an_undone_change_of_a_default_does_not_mix_up_two_calls(edited):
    """S29.2, S29.8."""
    edited(WITH_DEFAULTS, "f.bind('a')")
    edited(WITH_DEFAULTS.replace("= 'en'", "= 'de'"), "f.bind('a', 'de')")

    assert edited(WITH_DEFAULTS, "f.bind('a', 'de')").result == "('de', 1)"


def test_a_value_that_python_calls_equal_to_the_default_makes_another_call(edited):
    """S29.2."""
    results = [edited(WITH_DEFAULTS, f"f.bind('a', size={size})").result for size in (1, 1.0, True)]

    assert results == ["('en', 1)", "('en', 1.0)", "('en', True)"]
