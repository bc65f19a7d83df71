"""A call also depends on a file that an earlier call has loaded for it."""

from pathlib import Path

import pytest

from durable_queue import BlockingQueue, run
from tests.cache.in_a_script.rows import Rows, put, row_function
from tests.script import world

pytestmark = pytest.mark.medium

READ = "Path('texts', name).with_suffix('.md').read_text()"
JINJA = "import jinja2\nENV = jinja2.Environment(loader=jinja2.FileSystemLoader('texts'), auto_reload={})\n"

KEEPERS = {
    "functools.cache": f"@functools.cache\ndef load(name): return {READ}",
    "wrapped later": f"def read(name): return {READ}\nload = functools.lru_cache(read)",
    "dict": f"KNOWN = {{}}\ndef load(name):\n if name not in KNOWN: KNOWN[name] = {READ}\n return KNOWN[name]",
    "object": "class Texts:\n def __init__(self): self.known = {}\n def get(self, name):\n"
    f"  if name not in self.known: self.known[name] = {READ}\n  return self.known[name]\nload = Texts().get",
    "module that is imported late": "def load(name):\n import late\n return late.load(name)",
    **{
        f"Jinja with auto_reload={reloads}": pytest.param(
            JINJA.format(reloads) + "def load(name): return ENV.get_template(name + '.md').render()",
            marks=pytest.mark.integration,
        )
        for reloads in (True, False)
    },
}
LATE = f"@functools.cache\ndef load(name): return {READ}"

each_keeper = pytest.mark.parametrize("keeper", KEEPERS.values(), ids=KEEPERS)


@each_keeper
def test_a_kept_file_counts_for_the_calls_that_did_not_open_it(edited, keeper):
    """S29.28: the second call also opens another file in the same place."""
    put({"texts/base.md": "old", "texts/extra.md": "+"})
    body = "''.join(load(name) for name in ['base', 'extra'][: row + 1])"
    rows = Rows(edited, keeper + row_function(body), rows=[0, 1, 2], late=LATE)
    assert [rows.run()[1] for _ in "12"] == [[0, 1, 2], []]

    put({"texts/base.md": "new"})

    assert rows.run()[0] == ["new", "new+", "new+"]


@each_keeper
def test_a_kept_file_that_an_argument_names_counts_only_for_the_calls_with_that_argument(edited, keeper):
    """S29.28."""
    put({"texts/de.md": "de", "texts/en.md": "en"})
    rows = Rows(edited, keeper + row_function("load(row[0])"), late=LATE)
    rows.rows = [["de", 1], ["en", 2], ["de", 3], ["en", 4]]
    rows.run()

    put({"texts/de.md": "DE"})

    assert rows.run() == (["DE", "en", "DE", "en"], [["de", 1], ["de", 3]])


@pytest.mark.parametrize("body", ["load(row) + load('en')", "load({'fr': 'en'}.get(row, row))"])
def test_the_file_of_one_row_may_serve_the_others_too(edited, body):
    """S29.28."""
    put({f"texts/{language}.md": "old" for language in ("en", "de", "fr")})
    rows = Rows(edited, KEEPERS["functools.cache"] + row_function(body), rows=["en", "de", "fr"])
    rows.run()

    put({"texts/en.md": "new"})

    assert rows.run()[0][2].endswith("new")


@pytest.mark.parametrize("keeper", ["dict", "object"])
def test_what_calls_have_put_into_a_memo_does_not_count_in_a_later_function_or_run(edited, keeper):
    """S29.5."""
    put({"texts/base.md": "old"})
    source = (
        "CALLED = []\n" + KEEPERS[keeper] + "".join(row_function("load('base')", name=name) for name in "fg")
    )
    script = edited.load(source)
    for _ in "12":
        run([script.f.bind(1), script.g.bind(2)], edited.storage)
    assert script.CALLED == [1, 2]

    script = edited.load(source)
    run([script.f.bind(1), script.g.bind(2)], edited.storage)

    assert script.CALLED == []


def test_what_the_program_puts_into_such_a_variable_between_two_runs_counts(edited):
    """S29.5."""
    script = edited.load("CALLED, SIZES = [], {}" + row_function("SIZES.setdefault('page', 64)"))
    assert run(script.f.bind(1), edited.storage) == 64

    script.SIZES["page"] = 256

    assert run(script.f.bind(1), edited.storage) == 256


def test_a_cached_property_that_one_function_fills_does_not_change_the_next_one(edited):
    """S29.5, S29.28."""
    put({"texts/base.md": "old"})
    texts = "class Texts:\n @functools.cached_property\n def base(self): return Path('texts', 'base.md').read_text()\n"
    functions = "".join(row_function("TEXTS.base", name=name) for name in "fg")
    rows = Rows(edited, texts + "TEXTS = Texts()" + functions, rows="fg")
    assert [rows.run("globals()[row].bind(row)")[1] for _ in "12"] == [["f", "g"], []]

    put({"texts/base.md": "new"})

    assert rows.run("globals()[row].bind(row)")[0] == ["new", "new"]


def test_an_argument_in_the_name_of_a_single_file_is_chance(edited):
    """S29.28."""
    put({"texts/part-1.md": "old"})
    rows = Rows(edited, KEEPERS["functools.cache"] + row_function("load('part-1')"), rows=[1, 2])
    rows.run()

    put({"texts/part-1.md": "new"})

    assert rows.run()[0] == ["new", "new"]


@each_keeper
def test_a_kept_file_counts_for_another_function_only_if_that_reaches_the_keeper(edited, keeper):
    """S29.28."""
    put({"texts/base.md": "old"})
    functions = [row_function("load('base')", name=name) for name in "fg"] + [row_function("0", name="h")]
    rows = Rows(edited, keeper + "".join(functions), rows="fgh", late=LATE)
    rows.run("globals()[row].bind(row)")

    put({"texts/base.md": "new"})

    assert rows.run("globals()[row].bind(row)") == (["new", "new", 0], ["f", "g"])


def test_a_file_that_nothing_keeps_concerns_only_its_own_call(edited):
    """S29.28: neither a helper nor a counter keeps it, and no argument is in its name."""
    put({"texts/x.md": "1", "texts/y.md": "2"})
    helper = f"COUNT = 0\ndef load(name):\n global COUNT\n COUNT += 1\n return {READ}"
    rows = Rows(edited, helper + row_function("load({'a': 'x', 'b': 'y'}[row])"))
    rows.run()

    put({"texts/x.md": "3"})

    assert rows.run() == (["3", "2"], ["a"])


def test_a_decorator_that_retries_keeps_nothing(edited):
    """S29.28."""
    put({"texts/x.md": "1", "texts/y.md": "2"})
    helper = f"def again(g): return functools.wraps(g)(lambda name: g(name))\n@again\ndef load(name): return {READ}"
    rows = Rows(edited, helper + row_function("load({'a': 'x', 'b': 'y'}[row])"))
    rows.run()

    put({"texts/x.md": "3"})

    assert rows.run() == (["3", "2"], ["a"])


def test_each_of_many_files_that_one_call_has_loaded_counts(edited):
    """S29.28."""
    put({f"texts/{number}.md": "-" for number in range(150)})
    helper = (
        "@functools.cache\ndef load(): return ''.join(Path(f'texts/{n}.md').read_text() for n in range(150))"
    )
    rows = Rows(edited, helper + row_function("load()[-1]"))
    rows.run()

    put({"texts/149.md": "+"})

    assert rows.run()[0] == ["+", "+"]


def test_a_file_that_a_failed_call_has_loaded_counts_too(edited):
    """S29.28."""
    put({"texts/base.md": "old"})
    rows = Rows(edited, KEEPERS["dict"] + row_function("load('base') * (1 // row)"), rows=[0, 1])
    rows.run("f.bind(row).output_or(None)")

    put({"texts/base.md": "new"})

    assert rows.run("f.bind(row).output_or(None)")[0] == [None, "new"]


@pytest.mark.parametrize("name", ["'texts/base.md'", "Path(__file__).parent, 'texts', 'base.md'"])
def test_a_file_that_was_loaded_before_the_first_call_counts_if_the_code_names_it(edited, name):
    """S29.5."""
    put({"texts/base.md": "old"})
    rows = Rows(
        edited,
        f"@functools.cache\ndef load(): return Path({name}).read_text()\nload()" + row_function("load()"),
    )
    rows.run()

    put({"texts/base.md": "new"})

    assert rows.run()[0] == ["new", "new"]


def test_a_result_from_an_outdated_kept_file_stays_in_its_process(edited, monkeypatch):
    """S29.28: the plain call gives the old text too, until the program is started again."""
    put({"texts/base.md": "old"})
    source = KEEPERS["functools.cache"] + row_function("load('base')")
    f = edited.load("CALLED = []\n" + source).f
    with BlockingQueue(edited.storage, tasks=[f]) as queue:
        queue.result(queue.enqueue(f.bind("a")))
        put({"texts/base.md": "newer"})
        results = [queue.result(queue.enqueue(f.bind("b"))) for _ in range(3)]
    assert (results, len(world.taken())) == (["old"] * 3, 2)

    monkeypatch.setattr("durable_queue._cache.states.THIS_PROCESS", "the next one")

    f = edited.load("CALLED = []\n" + source).f
    with BlockingQueue(edited.storage, tasks=[f]) as queue:
        assert [queue.result(queue.enqueue(f.bind(row))) for row in "ba"] == ["newer", "newer"]


@pytest.mark.integration
def test_a_loaded_template_counts_by_its_file_and_by_the_file_that_it_extends(edited):
    """S29.5, S29.28."""
    page = "{%% extends 'base.md' %%}{%% block b %%}%s{%% endblock %%}"
    put({"texts/base.md": "<{% block b %}{% endblock %}", "texts/page.md": page % "old"})
    rows = Rows(
        edited, JINJA.format(True) + "PAGE = ENV.get_template('page.md')" + row_function("PAGE.render()")
    )
    assert [rows.run()[1] for _ in "12"] == [["a", "b"], []]

    put({"texts/page.md": page % "new"})
    assert rows.run()[0] == ["<new"] * 2
    assert "because the file of PAGE" in rows.last.lines[0]
    Path("texts/base.md").write_text(">{% block b %}{% endblock %}")

    assert rows.run()[0] == [">new"] * 2
