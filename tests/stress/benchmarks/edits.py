"""What four caches do after an ordinary edit between two runs of a script."""

import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from importlib.metadata import version
from pathlib import Path
from textwrap import indent
from typing import Final

import attrs

from tests.stress.benchmarks import report
from tests.stress.benchmarks.measuring import Table, fresh_folder
from tests.stress.benchmarks.whole_process import environment

type Change = Callable[[Path], object]

_CACHES: Final = {
    "durable_queue": ("from durable_queue import run, task", "@task(cache=True)"),
    "joblib": ("from joblib import Memory", '@Memory("cache").cache'),
    "checkpointer": ("from checkpointer import checkpoint", "@checkpoint"),
    "marimo": ("import marimo as mo", "@mo.persistent_cache"),
}
"""The import and the decorator of each cache."""

_FILES: Final = {
    "helpers.py": "def label():\n    return 'old'\n",
    "data/a.txt": "old",
    "templates/page.html": "old {{ name }}",
    "variables": "MODE=old API_KEY=first",
}
"""What lies beside each script. The file `variables` becomes its environment."""

_CALLED: Final = "the function was called"


@attrs.frozen
class Edit:
    """A function `work`, and what happens to its folder between the runs.

    Attributes:
        name: the label of its row.
        body: the code of the function.
        changes: each is followed by a run, and the last run is judged.
        above: the statements above the function.
        argument: the code of its only argument, which is called `source`.
        returns: the annotation of its result. The script prints the contents of a Path.
        is_harmless: whether an earlier result is still good, so that no call is needed.
    """

    name: str
    body: str
    changes: Sequence[Change]
    above: Sequence[str] = ()
    argument: str = "'a'"
    returns: str = "str"
    is_harmless: bool = False


def _replace(name: str, old: str = "old", new: str = "newer") -> Change:
    # The size changes too. Otherwise Python might keep the bytecode of a module that is edited within a second.
    return lambda folder: (folder / name).write_text((folder / name).read_text().replace(old, new))


def _check_out(folder: Path) -> None:
    for path in (folder / name for name in ("script.py", *_FILES)):
        contents = path.read_bytes()
        path.unlink()
        path.write_bytes(contents)


def _add_row(folder: Path) -> None:
    with closing(sqlite3.connect(folder / "shop.db", autocommit=True)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS orders (item)")
        database.execute("INSERT INTO orders VALUES ('tea')")


_SCRIPT: Final = _replace("script.py")
_DATA: Final = _replace("data/a.txt")
_HELPERS: Final = _replace("helpers.py")
_PATH: Final = "Path('data/a.txt')"

_EDITS: Final = (
    Edit("comment", "return source  # old", [_SCRIPT], is_harmless=True),
    Edit("docstring", '"""The old text."""\nreturn source', [_SCRIPT], is_harmless=True),
    Edit("function's body", "return 'old'", [_SCRIPT]),
    Edit("undone edit", "return 'old'", [_SCRIPT, _replace("script.py", "newer", "old")], is_harmless=True),
    Edit("helper", "return label()", [_SCRIPT], above=["def label():\n    return 'old'"]),
    Edit("constant", "return LABEL", [_SCRIPT], above=["LABEL = 'old'"]),
    Edit("imported helper", "return label()", [_HELPERS], above=["from helpers import label"]),
    Edit("helper imported late", "from helpers import label\nreturn label()", [_HELPERS]),
    Edit(
        "environment variable",
        "return MODE",
        [_replace("variables")],
        above=["import os", "MODE = os.environ['MODE']"],
    ),
    Edit(
        "new API key",
        "return Request(f'https://example.com/{source}', headers={'Authorization': API_KEY}).full_url",
        [_replace("variables", "first", "second")],
        above=["import os", "from urllib.request import Request", "API_KEY = os.environ['API_KEY']"],
        is_harmless=True,
    ),
    Edit("`Path` argument's file", "return source.read_text()", [_DATA], argument=_PATH),
    Edit("file with computed name", "return Path(f'data/{source}.txt').read_text()", [_DATA]),
    Edit(
        "Jinja template",
        "return pages.get_template('page.html').render(name=source)",
        [_replace("templates/page.html")],
        above=["import jinja2", "pages = jinja2.Environment(loader=jinja2.FileSystemLoader('templates'))"],
    ),
    Edit(
        "listed folder",
        "return ' '.join(sorted(path.name for path in source.iterdir()))",
        [lambda folder: (folder / "data/b.txt").write_text("new")],
        argument="Path('data')",
    ),
    Edit(
        "subprocess's input",
        "return subprocess.check_output(['sort', f'data/{source}.txt'], text=True).strip()",
        [_DATA],
        above=["import subprocess"],
    ),
    Edit("file times alone", "return source.read_text()", [_check_out], argument=_PATH, is_harmless=True),
    Edit(
        "deleted output",
        "target = Path(f'{source}.out')\ntarget.write_text('made')\nreturn target",
        [lambda folder: (folder / "a.out").unlink()],
        returns="Path",
    ),
    Edit(
        "database row",
        "return str(sqlite3.connect('shop.db').execute('SELECT * FROM orders').fetchall())",
        [_add_row],
        above=["import sqlite3"],
    ),
)


def tables(quick: bool) -> Iterator[Table]:
    """Run the script of each edit with each cache."""
    lines = []
    for edit in _EDITS[:2] if quick else _EDITS:
        expected, _ = _outcome(edit, None)
        lines.append([edit.name, *(_verdict(edit, cache, expected) for cache in _CACHES)])
    releases = ", ".join(f"{name} {version(name)}" for name in _CACHES if name != "durable_queue")
    grid = report.grid(["what changes", *_CACHES], lines)
    yield Table(title="Edits between two runs", rows=[], notes=(grid, "", f"With {releases}."))


def _verdict(edit: Edit, cache: str, expected: str) -> str:
    result, was_called = _outcome(edit, cache)
    if result != expected:
        return "stale"
    return "repeats" if was_called and edit.is_harmless else "right"


def _outcome(edit: Edit, cache: str | None) -> tuple[str, bool]:
    """Return the result of the run after the last change, and whether that run has called the function."""
    with fresh_folder() as folder:
        for name, text in {**_FILES, "script.py": _script(edit, cache)}.items():
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(text)
        _add_row(folder)
        result, was_called = _run(folder)
        for change in edit.changes:
            change(folder)
            result, was_called = _run(folder)
        # A cache that stores nothing would pass for right.
        if cache and was_called and _run(folder) != (result, False):
            raise RuntimeError(f"{cache} does not reuse its result in the script '{edit.name}'")
        return result, was_called


def _script(edit: Edit, cache: str | None) -> str:
    """Return the script with a cache, or with the plain function."""
    imports, decorator = _CACHES[cache] if cache else ("", "")
    parameter = f"source: {'Path' if edit.argument.startswith('Path') else 'str'}"
    *start, last = edit.body.splitlines()
    body = indent("\n".join([*start, f"print({_CALLED!r})", last]), "    ")
    call = (
        f"run(work.bind({edit.argument}), 'state.db')"
        if cache == "durable_queue"
        else f"work({edit.argument})"
    )
    shown = "result.exists() and result.read_text()" if edit.returns == "Path" else "result"
    parts = [
        f"from pathlib import Path\n{imports}",
        *edit.above,
        f"{decorator}\ndef work({parameter}) -> {edit.returns}:\n{body}",
        f"result = {call}\nprint('result:', {shown})",
    ]
    if cache == "marimo":
        # marimo compares whole cells, so it does best with a cell for each statement.
        cells = (f"@app.cell\ndef _():\n{indent(part, '    ')}\n    return" for part in parts)
        parts = ["import marimo\napp = marimo.App()", *cells, "if __name__ == '__main__':\n    app.run()"]
    return "\n\n".join(parts) + "\n"


def _run(folder: Path) -> tuple[str, bool]:
    """Run the script in a new process, and return its result and whether it has called the function."""
    variables = environment(folder.resolve())
    variables.update(one.split("=") for one in (folder / "variables").read_text().split())
    ended = subprocess.run(
        [sys.executable, "script.py"], cwd=folder, env=variables, capture_output=True, text=True, check=False
    )
    lines = ended.stdout.splitlines()
    results = [line for line in lines if line.startswith("result:")]
    if ended.returncode or not results:
        raise RuntimeError(f"this script has failed:\n{(folder / 'script.py').read_text()}\n{ended.stderr}")
    return results[0], _CALLED in lines
