"""A call runs again if a file that it has read has other contents, and only then."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import mock_open, patch

import pytest

from durable_queue import run
from durable_queue._cache import files
from tests.cache.in_a_script.rows import Rows, put, row_function, touch_all
from tests.helpers.platforms import needs_posix
from tests.script.edited import ADVICE, function

pytestmark = pytest.mark.medium

DATA = {"data/a.txt": "one", "data/b.txt": "two"}
NAME = "f'data/{row}.txt'"
POOL = "from concurrent.futures import ThreadPoolExecutor\n"

OWN_FILES = {
    "open": ("", f"with open({NAME}) as file: text = file.read()\ntext"),
    "Path": ("", f"Path({NAME}).read_text()"),
    "absolute": ("HERE = Path(__file__).parent", f"(HERE / {NAME}).read_text()"),
    "name from a table": ("NAMES = {'a': 'a', 'b': 'b'}", "Path('data', NAMES[row] + '.txt').read_text()"),
    "copy": ("import shutil", f"Path(shutil.copy2({NAME}, 'scratch')).read_text()"),
    "archive": ("import gzip", f"with gzip.open({NAME}) as file: text = file.fileobj.read().decode()\ntext"),
    "after a change of directory": (
        "import contextlib",
        "with contextlib.chdir('data'): text = Path(row + '.txt').read_text()\ntext",
    ),
    "own thread": (
        "def in_thread(work):\n thread = threading.Thread(target=work)\n thread.start()\n thread.join()",
        f"found = []\nin_thread(lambda: found.append(Path({NAME}).read_text()))\nfound[0]",
    ),
    "own pool": (
        POOL,
        f"with ThreadPoolExecutor() as pool: done = pool.submit(Path({NAME}).read_text)\ndone.result()",
    ),
    "shared pool": (
        POOL + "POOL = ThreadPoolExecutor(1)\nPOOL.submit(int)",
        f"POOL.submit(Path({NAME}).read_text).result()",
    ),
    "program": (
        "CAT = 'import sys; print(open(sys.argv[1]).read(), end=str())'",
        f"subprocess.check_output([sys.executable, '-c', CAT, {NAME}], text=True)",
    ),
    "program in a folder": (
        "CAT = 'import sys; print(open(sys.argv[1]).read(), end=str())'",
        "subprocess.check_output([sys.executable, '-c', CAT, row + '.txt'], text=True, cwd='data')",
    ),
    "numbered files of a program": (
        "CAT = 'import sys; print(open(sys.argv[1] % 1).read(), end=str())'",
        "subprocess.check_output([sys.executable, '-c', CAT, f'data/{row}%02d.txt'], text=True)",
    ),
    "popen": (
        "CAT = 'import sys; print(open(sys.argv[1]).read(), end=str())'",
        (
            f"with TaskContext.current().popen([sys.executable, '-c', CAT, {NAME}], stdout=subprocess.PIPE) as cat:\n"
            "    text = cat.stdout.read().decode()\ntext"
        ),
    ),
    "for reading and writing": ("", f"with open({NAME}, 'r+') as file: text = file.read()\ntext"),
    "shell": pytest.param(
        "", "subprocess.check_output(f'cat <data/{row}.txt', shell=True, text=True)", marks=needs_posix
    ),
    "pattern in a shell": pytest.param(
        "", "subprocess.check_output(f'cat data/{row}*.txt', shell=True, text=True)", marks=needs_posix
    ),
    "library in C": pytest.param(
        "import pyarrow",
        f"with pyarrow.OSFile({NAME}) as file: text = file.read().decode()\ntext",
        marks=pytest.mark.integration,
    ),
}


@pytest.mark.parametrize(("definitions", "body"), OWN_FILES.values(), ids=OWN_FILES)
def test_an_edit_repeats_only_the_call_that_has_read_the_file(edited, definitions, body):
    """S29.3, S29.27."""
    suffix = "01" * ("%02d" in body)
    put({f"data/a{suffix}.txt": "one", f"data/b{suffix}.txt": "two"})
    rows = Rows(edited, definitions + row_function(body))
    assert rows.run() == (["one", "two"], ["a", "b"])
    touch_all()
    assert rows.run() == (["one", "two"], [])

    put({f"data/a{suffix}.txt": "ONE"})

    assert rows.run() == (["ONE", "two"], ["a"])
    assert rows.last.warnings == []


@pytest.mark.parametrize(
    "body",
    [
        f"Path({NAME}).read_text()",
        f"await asyncio.to_thread(Path({NAME}).read_text)",
        f"await asyncio.get_running_loop().run_in_executor(None, Path({NAME}).read_text)",
        f"async def read(): return Path({NAME}).read_text()\nawait asyncio.create_task(read())",
    ],
)
def test_a_coroutine_is_seen_wherever_it_reads(edited, body):
    """S29.27."""
    put(DATA)
    rows = Rows(edited, "import asyncio" + row_function(body, keyword="async def"))
    rows.run()

    put({"data/b.txt": "TWO"})

    assert rows.run() == (["one", "TWO"], ["b"])


def test_a_thread_that_outlives_its_call_works_for_the_later_calls(edited):
    """S29.27."""
    put(DATA)
    worker = """
import queue
ASKED, ANSWERS = queue.SimpleQueue(), queue.SimpleQueue()
def serve():
    for _ in "ab":
        ANSWERS.put(Path(ASKED.get()).read_text())
"""
    body = f"if row == 'a': threading.Thread(target=serve, daemon=True).start()\nASKED.put({NAME})\nANSWERS.get()"
    rows = Rows(edited, worker + row_function(body))
    rows.run()

    put({"data/a.txt": "ONE", "data/b.txt": "TWO"})

    assert rows.run() == (["ONE", "TWO"], ["a", "b"])


@pytest.mark.parametrize("argument", ["data/a.txt", Path("data/a.txt")], ids=["str", "Path"])
def test_an_edit_that_keeps_size_and_time_is_noticed(edited, argument):
    """S29.3."""
    put(DATA)
    os.utime("data/a.txt", (1, 1))
    rows = Rows(edited, row_function("Path(row).read_text()"))
    call = f"f.bind({'Path' if isinstance(argument, Path) else ''}('data/a.txt'))"
    rows.run(call)

    put({"data/a.txt": "ONE"})
    os.utime("data/a.txt", (1, 1))

    assert rows.run(call)[0] == ["ONE", "ONE"]


def test_a_shared_file_is_named_and_its_edit_can_be_undone(edited):
    """S29.8, S29.11."""
    rows = Rows(edited, row_function("Path('prompts', 'ask').with_suffix('.md').read_text() + row"))
    runs = []
    for text in "Old:", "New:", "Old:":
        put({"prompts/ask.md": text})
        runs.append((*rows.run(), rows.last.lines))

    assert runs[1] == (
        ["New:a", "New:b"],
        ["a", "b"],
        [f"f runs again, because {Path('prompts/ask.md')} has changed.{ADVICE}"],
    )
    assert runs[2][:2] == (["Old:a", "Old:b"], [])
    assert runs[2][2][0].startswith("f takes its results from before the change of a file.")


def test_the_script_names_the_first_changed_file_of_a_row(edited):
    """S29.11."""
    put(DATA)
    rows = Rows(edited, row_function(f"Path({NAME}).read_text()"))
    rows.run()

    put({"data/a.txt": "ONE", "data/b.txt": "TWO"})
    rows.run()

    assert rows.last.lines == [f"f runs again where a file has changed, beginning with {Path('data/a.txt')}."]


def test_by_arguments_only_the_files_count_that_an_argument_names(edited):
    """S29.12."""
    put(DATA | {"a_prompt.txt": "Old:"})
    body = f"Path('a_prompt.txt').read_text() + Path({NAME}).read_text()"
    rows = Rows(edited, row_function(body, options="cache='arguments'"))
    rows.run()

    put({"a_prompt.txt": "New:", "data/b.txt": "TWO"})

    assert rows.run() == (["Old:one", "New:TWO"], ["b"])


@pytest.mark.parametrize(
    "body",
    [
        "len(list(Path('data').glob('*.txt')))",
        "len(list(Path().rglob('*.txt')))",
        "len(glob.glob('*.txt', root_dir='data'))",
        "len(os.listdir('data'))",
        "sum(one.is_file() for one in Path('data').iterdir())",
        "sum(len(names) for _, _, names in os.walk('data'))",
    ],
)
def test_a_listing_counts_by_its_names(edited, body):
    """S29.27."""
    put(DATA)
    rows = Rows(edited, "import glob" + row_function(body), rows="a")
    rows.run()
    put({"data/a.txt": "edited", "other.csv": ""})
    assert rows.run() == ([2], [])

    put({"data/c.txt": ""})

    assert rows.run() == ([3], ["a"])


@pytest.mark.parametrize(
    "body", ["sum(one.stat().st_size for one in os.scandir('data'))", "os.path.getsize(NAME) + 3"]
)
def test_a_size_counts_if_the_call_asks_for_it(edited, body):
    """S29.27."""
    put(DATA)
    rows = Rows(edited, row_function(body.replace("NAME", NAME)), rows="a")
    rows.run()

    put({"data/a.txt": "longer"})

    assert rows.run()[0] == [9]


@pytest.mark.parametrize(
    "body",
    [
        f"Path({NAME}).exists()",
        f"os.path.isfile({NAME})",
        f"try: Path({NAME}).read_text()\nexcept FileNotFoundError: return False\nTrue",
    ],
)
def test_an_optional_file_counts_when_it_comes_and_when_it_goes(edited, body):
    """S29.27."""
    put({"data/b.txt": ""})
    rows = Rows(edited, row_function(body), rows="abc")
    rows.run()

    put({"data/a.txt": "", "data/b.txt": None})

    assert rows.run() == ([True, False, False], ["a", "b"])


def test_the_time_counts_if_the_function_reads_it(edited):
    """S29.3."""
    put(DATA)
    rows = Rows(edited, row_function(f"Path({NAME}).stat().st_mtime"))
    rows.run()

    os.utime("data/a.txt", (10**9, 10**9))

    results, called = rows.run()
    assert (results[0], called) == (10**9, ["a"])


def test_a_file_that_is_edited_after_the_call_has_read_it_is_read_again(edited):
    """S29.3."""
    put({"data/a.txt": "old", "next": "new"})
    editor = "import shutil\ndef edit(): return shutil.copy('next', 'data/a.txt')\n"
    # The queue does not follow this thread, just as it would not follow an editor.
    in_editor = (
        "editor = threading.Thread(target=edit, name='durable_queue editor')\neditor.start()\neditor.join()"
    )
    rows = Rows(
        edited, editor + row_function(f"text = Path({NAME}).read_text()\n{in_editor}\ntext"), rows="a"
    )

    assert [rows.run()[0] for _ in "12"] == [["old"], ["new"]]


def test_a_folder_that_only_a_program_reads_counts_with_all_its_files(edited):
    """S29.6, S29.27."""
    put({"data/deep/a.txt": "one"})
    walk = "import pathlib, sys; print(*(p.read_text() for p in pathlib.Path(sys.argv[1]).rglob('*.txt')))"
    body = f"subprocess.check_output([sys.executable, '-c', {walk!r}, 'data'], text=True).strip()"
    rows = Rows(edited, row_function(body), rows="a")
    rows.run()
    touch_all()
    assert rows.run() == (["one"], [])

    put({"data/deep/a.txt": "ONE"})

    assert rows.run() == (["ONE"], ["a"])


def test_a_folder_among_the_arguments_counts_by_what_the_call_uses(edited):
    """S29.6."""
    put({"a/text": "one", "a/other": "", "b/text": "two"})
    rows = Rows(edited, row_function("(row / 'text').read_text() if row.name == 'a' else 0"))
    rows.run("f.bind(Path(row))")

    put({"a/other": "edited"})
    assert rows.run("f.bind(Path(row))")[1] == []
    put({"a/text": "ONE", "b/text": "TWO"})

    assert rows.run("f.bind(Path(row))") == (["ONE", 0], [Path("a"), Path("b")])


@pytest.mark.parametrize(
    "body", ["len(os.listdir(row))", "subprocess.call([sys.executable, '-c', '', 'a.txt'], cwd=row)"]
)
def test_a_folder_among_the_arguments_counts_as_a_whole_if_others_may_have_read_it(edited, body):
    """S29.6, S29.27."""
    put(DATA)
    rows = Rows(edited, row_function(body), rows="a")
    assert [len(rows.run("f.bind(Path('data'))")[1]) for _ in "12"] == [1, 0]

    put({"data/b.txt": "TWO"})

    assert len(rows.run("f.bind(Path('data'))")[1]) == 1


def test_the_folder_of_the_project_is_no_input_of_a_program(edited):
    """S29.27: each run changes it."""
    rows = Rows(edited, row_function("subprocess.call([sys.executable, '-c', '', os.getcwd()])"), rows="a")
    rows.run()

    put({"report.txt": "written by the script"})

    assert rows.run()[1] == []


def test_a_folder_that_is_too_large_is_not_cached(edited, monkeypatch):
    """S29.6."""
    monkeypatch.setattr("durable_queue._cache.listings.MOST_FILES", 1)
    put(DATA)
    rows = Rows(edited, row_function("1"), rows="a")

    assert [rows.run("f.bind(Path('data'))")[1] for _ in "12"] == [[Path("data")]] * 2
    assert "a path that cannot be compared" in rows.last.warnings[0]


@pytest.mark.parametrize("name", ["token.json", ".env", "keys/service-credentials.json", "client.pem"])
def test_a_renewed_log_in_repeats_nothing(edited, name):
    """S29.27."""
    put({name: "first"})
    rows = Rows(edited, f"LOG_IN = Path({name!r})" + row_function("bool(LOG_IN.read_text())"))
    rows.run()

    put({name: "second"})

    assert rows.run()[1] == []


@pytest.mark.parametrize(
    "name", ["access.log", ".settings/size", "tokens.txt", "cache/table.csv", "answers.key"]
)
def test_any_other_file_counts_if_the_own_code_opens_it(edited, name):
    """S29.27."""
    put({name: "first"})
    rows = Rows(edited, row_function(f"Path({name[:3]!r} + row[:0] + {name[3:]!r}).read_text()"), rows="a")
    rows.run()

    put({name: "second"})

    assert rows.run()[0] == ["second"]


def test_the_source_lines_of_a_logged_traceback_are_no_input(edited):
    """S29.27."""
    rows = Rows(
        edited,
        "import traceback" + row_function("try: int(row)\nexcept ValueError: traceback.format_exc()\nrow"),
    )
    rows.run()

    rows.source += "UNRELATED = 1"

    assert rows.run()[1] == []


def test_a_large_file_is_read_once_more_after_a_checkout_and_then_no_more(edited, monkeypatch):
    """S29.3: the hit stores the new stamp."""
    monkeypatch.setattr(files, "_is_settled", lambda _: True)
    put({"data/a.txt": "x" * (files.QUICK_BYTES + 1)})
    rows = Rows(edited, row_function(f"len(Path({NAME}).read_text())"), rows="a")
    rows.run()
    touch_all()
    assert rows.run()[1] == []

    monkeypatch.setattr(files, "_known_digest", lambda _: "not asked")

    assert rows.run()[1] == []


def test_a_very_large_file_counts_by_its_size_and_time(edited, monkeypatch):
    """S29.3."""
    monkeypatch.setattr(files, "MOST_BYTES", 2)
    put(DATA)
    rows = Rows(edited, row_function(f"Path({NAME}).read_text()"))
    rows.run()

    os.utime("data/a.txt", (1, 1))

    assert rows.run()[1] == ["a"]


@needs_posix
@pytest.mark.parametrize("name", ["shop.db", "shop.data"])
def test_a_database_among_the_arguments_keeps_its_locks(edited, name):
    """S29.3: closing the file would release the lock of the program's own connection."""
    write = f"import sqlite3; sqlite3.connect({name!r}, timeout=0).execute('begin immediate')"
    with closing(sqlite3.connect(name, autocommit=True)) as database:
        database.execute("create table t(a)")
        database.execute("begin immediate")
        rows = Rows(edited, row_function("1"), rows="a")
        assert [len(rows.run(f"f.bind(Path({name!r}))")[1]) for _ in "12"] == [1, 0]

        other = subprocess.run([sys.executable, "-c", write], capture_output=True, text=True, check=False)

    assert "database is locked" in other.stderr


@pytest.mark.parametrize(("database", "call"), [("row", "f.bind(Path('shop.db'))"), ("SHOP", "f.bind(row)")])
def test_a_database_that_a_path_names_counts_although_the_call_only_connects_to_it(edited, database, call):
    """S29.3, S29.6."""
    body = f"with contextlib.closing(sqlite3.connect({database})) as shop: [found] = shop.execute(COUNT)\nfound[0]"
    start = "import contextlib, sqlite3\nSHOP, COUNT = Path('shop.db'), 'select count(*) from sqlite_master'"
    rows, runs = Rows(edited, start + row_function(body), rows="a"), []
    for statement in "create table a(x)", "select 1", "create table b(x)":
        with closing(sqlite3.connect("shop.db", autocommit=True)) as shop:
            shop.execute(statement)
        results, called = rows.run(call)
        runs.append((results, len(called)))

    assert runs == [([1], 1), ([1], 0), ([2], 1)]


def test_a_folder_counts_when_it_goes(edited):
    """S29.27."""
    Path("data/a").mkdir(parents=True)
    rows = Rows(edited, row_function("Path('data', row).is_dir()"))
    rows.run()

    Path("data/a").rmdir()

    assert rows.run() == ([False, False], ["a"])


@pytest.mark.parametrize("word", [".", "select 1 /* hint */", "wJalrXUtn/K7MDENG/bPxRfiCY"])
def test_a_word_of_a_command_that_names_no_file_is_not_stored(edited, word):
    """S29.27: it may be a key."""
    rows = Rows(
        edited, row_function(f"subprocess.run([sys.executable, '-c', '', {word!r}], check=True)\n1"), rows="a"
    )
    rows.run()
    put({"new.txt": ""})

    assert rows.run()[1] == []
    assert not any("K7MDENG" in entry.text for entry in edited.storage._entries.values())


def test_the_cache_uses_none_of_the_mocks_of_a_test(edited):
    """S29.27."""
    put(DATA)
    script = edited.load(function("os.path.exists('data') and open(file).read()", parameters="file: Path"))

    with patch("builtins.open", mock_open(read_data="mocked")), patch("os.path.exists", side_effect=[True]):
        assert run(script.f.bind(Path("data/a.txt")), edited.storage) == "mocked"


def test_a_call_whose_event_cannot_be_noted_works_and_is_not_cached(edited, monkeypatch):
    """S29.27."""
    put(DATA)
    monkeypatch.setattr("durable_queue._cache.reads.observation.first_look", lambda *_, **__: 1 / 0)
    rows = Rows(edited, row_function(f"Path({NAME}).read_text()"), rows="a")

    assert [rows.run() for _ in "12"] == [(["one"], ["a"])] * 2


BATCH = """
from durable_queue import batched
@task(cache=True)
@batched(10)
def f(rows: list[object]) -> list[str]:
    world.enter("f")
    CALLED.extend(rows)
    shared = Path("part-1.txt").read_text()
    return [shared + Path(f"data/scan{row:03}.txt").read_text() for row in rows]
"""


def test_in_a_batch_a_file_counts_for_the_item_that_names_it(edited):
    """S29.27: the shared file has the number of an item in its name by chance."""
    put({"part-1.txt": "-"} | {f"data/scan00{row}.txt": str(row) for row in (1, 2, 3)})
    rows = Rows(edited, BATCH, rows=[1, 2, 3])
    rows.run()
    assert rows.last.calls == 1

    put({"data/scan002.txt": "two"})
    assert rows.run() == (["-1", "-two", "-3"], [2])
    put({"part-1.txt": "+"})

    assert rows.run() == (["+1", "+two", "+3"], [1, 2, 3])


def test_in_a_batch_numbered_files_count_for_all_items_unless_each_number_is_an_item(edited):
    """S29.27."""
    put({f"part-{number}.txt": "-" for number in (1, 2, 3)} | {f"data/scan00{row}.txt": "" for row in (1, 2)})
    all_parts = BATCH.replace(
        'Path("part-1.txt").read_text()', '"".join(map(Path.read_text, sorted(Path().glob("part*"))))'
    )
    rows = Rows(edited, all_parts, rows=[1, 2])
    rows.run()

    put({"part-1.txt": "+"})

    assert rows.run()[0] == ["+--", "+--"]


def test_in_a_batch_the_file_of_an_item_counts_for_all_if_the_code_names_that_item(edited):
    """S29.27."""
    put({f"data/scan00{row}.txt": "-" for row in (1, 2, 3)})
    fallback = BATCH.replace('Path("part-1.txt")', 'Path("data", "scan" + "001".lower()).with_suffix(".txt")')
    rows = Rows(edited, fallback, rows=[1, 2, 3])
    rows.run()

    put({"data/scan001.txt": "+"})

    assert rows.run()[0] == ["++", "+-", "+-"]


HOOKS = """
import sys
from durable_queue import run, task

added = []
sys.addaudithook(lambda event, _: event == "sys.addaudithook" and added.append(1))

@task(cache={})
def f() -> int:
    return 1

run(f.bind(), "state.db")
print(len(added))
"""


@pytest.mark.slow
def test_only_a_process_with_a_miss_gets_the_audit_hook():
    """S29.27."""

    def hooks(cache):
        Path("job.py").write_text(HOOKS.format(cache))
        return int(subprocess.check_output([sys.executable, "job.py"]))

    assert [hooks(False), hooks(True), hooks(True)] == [0, 1, 0]
