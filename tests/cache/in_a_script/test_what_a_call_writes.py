"""What a call writes is no input. The files that it is meant to make are made again, and no others."""

import shutil
from pathlib import Path

import pytest

from tests.cache.in_a_script.rows import Rows, put, row_function
from tests.helpers.platforms import needs_posix

pytestmark = pytest.mark.medium

WRITE = "Path('out', row + '.html').write_text(row)\n"
CREATE = "import sys, pathlib; pathlib.Path(sys.argv[1]).write_text('x')"
PROGRAM = f"subprocess.run([sys.executable, '-c', {CREATE!r}, {{}}], check=True)\n"

OUTPUTS = {
    "returned name": (WRITE + "os.path.join('out', row + '.html')", "f.bind(row)"),
    "returned name without its folder": (WRITE + "{'page': row + '.html'}", "f.bind(row)"),
    "no result": (WRITE + "None", "f.bind(row)"),
    "renamed": ("Path('part').write_text(row)\nos.replace('part', f'out/{row}.html')\nNone", "f.bind(row)"),
    "by a program": (PROGRAM.format("f'out/{row}.html'") + "None", "f.bind(row)"),
    "Path argument": ("row.write_text('x')", "f.bind(Path('out', row + '.html'))"),
    "Path argument of a program": (PROGRAM.format("row") + "1", "f.bind(Path('out', row + '.html'))"),
    "str argument": ("Path(row).write_text('x')", "f.bind(os.path.join('out', row + '.html'))"),
    "folder argument": ("(row[1] / (row[0] + '.html')).write_text('x')", "f.bind((row, Path('out')))"),
    "returned folder": (WRITE + "Path('out')", "f.bind(row)"),
}


@pytest.mark.parametrize(("body", "call"), OUTPUTS.values(), ids=OUTPUTS)
def test_a_deleted_output_is_made_again_by_its_call_alone(edited, body, call):
    """S29.6."""
    Path("out").mkdir()
    rows = Rows(edited, row_function(body))
    assert [len(rows.run(call)[1]) for _ in "12"] == [2, 0]

    put({"out/a.html": None})

    assert len(rows.run(call)[1]) == 1
    assert (Path("out/a.html").exists(), rows.last.warnings) == (True, [])


def test_an_output_that_a_program_overwrites_stays_cached(edited):
    """S29.6: the earlier result tells that the argument is no input which has changed during the call."""
    body = "text = Path('source').read_text()\n" + PROGRAM.format("row") + "text"
    rows = Rows(edited, row_function(body), rows="a")
    counts = []
    for text in "one", "two", "two":
        put({"source": text})
        counts.append(len(rows.run("f.bind(Path('target'))")[1]))

    assert (counts, rows.last.warnings) == ([1, 1, 0], [])


@pytest.mark.parametrize("call", ["f.bind(row + '.txt')", "f.bind(Path(row + '.txt'))"])
def test_a_file_that_is_changed_in_place_is_changed_again_after_an_edit(edited, call):
    """S29.6."""
    put({"a.txt": "one", "b.txt": "two"})
    rows = Rows(edited, row_function("Path(row).write_text(Path(row).read_text().upper())"))
    assert [len(rows.run(call)[1]) for _ in "12"] == [2, 0]

    put({"a.txt": "new"})

    assert (len(rows.run(call)[1]), Path("a.txt").read_text()) == (1, "NEW")


def test_an_undone_edit_does_not_leave_the_output_of_the_edited_input(edited):
    """S29.8."""
    rows = Rows(edited, row_function("Path('page').write_text(Path('source').read_text())"), rows="a")
    for text in "one", "two", "one":
        put({"source": text})
        rows.run()

    assert Path("page").read_text() == "one"


NO_INPUTS = {
    "growing output": "with open('out/answers.txt', 'a') as file: file.write(row)",
    "growing output with a header": "is_new = not os.path.exists('out/all.csv')\n"
    "with open('out/all.csv', 'a') as file: file.write('name' * is_new + row)",
    "dump": "Path('out', row + '.dump').write_text(row)",
    "dump in a new folder": "os.makedirs('out/a/b', exist_ok=True)\nPath('out/a/b', row + '.dump').touch()",
    "session": "old = Path('out/session.json')\nold.write_text((old.read_text() if old.exists() else '') + row)",
    "temporary folder": "import tempfile\nwith tempfile.TemporaryDirectory() as folder:\n"
    "    Path(folder, 'a').write_text(row)\n    [one.read_text() for one in Path(folder).iterdir()]",
    "table of results": "import contextlib, sqlite3\n"
    "with contextlib.closing(sqlite3.connect('out/results.data')) as database, database:\n"
    "    database.execute('create table if not exists done(name)')\n"
    "    database.execute('insert into done values (?)', [row])",
    "scratch file of a shell": pytest.param(
        "subprocess.run(f'echo {row} > out/scratch.txt', shell=True, check=True)\nPath('out/scratch.txt').read_text()",
        marks=needs_posix,
    ),
}


@pytest.mark.parametrize("body", NO_INPUTS.values(), ids=NO_INPUTS)
def test_a_side_effect_repeats_nothing_whether_it_stays_or_goes(edited, body):
    """S29.6."""
    Path("out").mkdir()
    rows = Rows(edited, row_function(body + "\nrow"), rows="abcd")
    assert [rows.run()[1] for _ in "12"] == [list("abcd"), []]

    shutil.rmtree("out")

    assert (rows.run()[1], rows.last.warnings) == ([], [])


def test_a_folder_that_the_call_lists_and_writes_into_is_still_an_input(edited):
    """S29.27."""
    put({"data/a": ""})
    body = "names = sorted(set(os.listdir('data')) - {'index'})\nPath('data/index').write_text(str(names))\nnames"
    rows = Rows(edited, row_function(body), rows="a")
    assert [rows.run()[1] for _ in "12"] == [["a"], []]

    put({"data/b": ""})

    assert rows.run()[0] == [["a", "b"]]


def test_a_file_that_only_failing_calls_write_is_no_input_of_the_others(edited):
    """S29.5."""
    put({"errors.txt": ""})
    body = (
        "if row == 'b':\n    with open('errors.txt', 'a') as file: file.write(row)\n    raise ValueError\nrow"
    )
    rows = Rows(edited, row_function(body), rows="abc")

    assert [rows.run("f.bind(row).output_or(None)")[1] for _ in "12"] == [["a", "b", "c"], ["b"]]


def in_folder(statement):
    """Return the line that runs a program which gets a folder as `folder`, and a row."""
    program = f"import os, sys, pathlib; folder, row = pathlib.Path(sys.argv[1]), sys.argv[2]; {statement}"
    return f"subprocess.run([sys.executable, '-c', {program!r}, row[0], row[1]], check=True)\n"


@pytest.mark.parametrize("folder", ["'build'", "Path('build')"])
def test_a_folder_that_a_program_reads_and_writes_counts_by_its_inputs(edited, folder):
    """S29.27: the outputs of the other rows are none of them, although they differ each time."""
    put({"build/source": "old"})
    body = in_folder(
        "(folder / (row + '.out')).write_bytes(os.urandom(8) + (folder / 'source').read_bytes())"
    )
    rows, call = Rows(edited, row_function(body + "1"), rows="abc"), f"f.bind(({folder}, row))"
    assert [len(rows.run(call)[1]) for _ in "12"] == [3, 0]

    put({"build/source": "new"})

    assert len(rows.run(call)[1]) == 3


@needs_posix
def test_a_scratch_file_that_a_program_unpacks_with_an_old_time_is_no_input(edited):
    """S29.6."""
    body = in_folder("file = pathlib.Path('scratch'); file.write_text(row); os.utime(file, (1, 1))")
    rows = Rows(edited, row_function(body + "Path('scratch').read_text()"), rows=[["-", "a"], ["-", "b"]])

    assert [len(rows.run()[1]) for _ in "12"] == [2, 0]


FAIL = "[sys.executable, '-c', 'raise SystemExit(3)']"
KILLED = "['sh', '-c', 'kill -9 $$']"
SLEEP = "[sys.executable, '-c', 'input()']"

ENDINGS = {
    "unchecked": (f"subprocess.run({FAIL}, check=False)\n1", False),
    "status is dropped": (f"subprocess.call({FAIL})\n1", False),
    "only waited for": (f"process = subprocess.Popen({FAIL})\nprocess.wait()\n1", False),
    "unchecked popen": (f"with TaskContext.current().popen({FAIL}, check=False): pass\n1", False),
    "killed": pytest.param(f"subprocess.run({KILLED}).returncode", False, marks=needs_posix),
    "killed in a shell": pytest.param(
        "subprocess.run('sh -c \"kill -9 \\\\$\\\\$\"; exit $?', shell=True).returncode",
        False,
        marks=needs_posix,
    ),
    "status is read": (f"subprocess.run({FAIL}).returncode", True),
    "status is returned": (f"subprocess.call({FAIL})", True),
    "error is caught": (f"try: subprocess.run({FAIL}, check=True)\nexcept Exception: pass\n1", True),
    "ended by the function": (
        f"with subprocess.Popen({SLEEP}, stdin=subprocess.PIPE) as process: process.kill()\n1",
        True,
    ),
    "popen": ("with TaskContext.current().popen([sys.executable, '-c', '']): pass\n1", True),
}


@pytest.mark.parametrize(("body", "is_cached"), ENDINGS.values(), ids=ENDINGS)
def test_a_call_is_not_cached_if_its_subprocess_may_have_done_half_its_work(edited, body, is_cached):
    """S29.7."""
    rows = Rows(edited, row_function(body), rows="a")
    rows.run()

    assert rows.run()[1] == ([] if is_cached else ["a"])
    assert ["a subprocess of the call" in text for text in rows.last.warnings] == [True] * (not is_cached)


@pytest.mark.parametrize(
    ("ending", "called"), [("await process.wait()\n1", ["a"]), ("await process.wait()", [])]
)
def test_the_same_holds_for_a_subprocess_of_asyncio(edited, ending, called):
    """S29.7."""
    body = f"process = await asyncio.create_subprocess_exec(*{FAIL})\n{ending}"
    rows = Rows(edited, "import asyncio" + row_function(body, keyword="async def"), rows="a")
    rows.run()

    assert rows.run()[1] == called
