"""Jobs files as people type, paste and generate them."""

import difflib
import io
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from durable_queue._command.jobs.jobfile import JobFileError, read_job_file
from tests.command.jobs.conftest import job
from tests.helpers.platforms import not_on_windows

COMPOSED, DECOMPOSED = "r\u00e9duire", "re\u0301duire"


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read(*parts, **options):
        Path("jobs.toml").write_bytes("".join(parts).encode())
        return read_job_file(Path("jobs.toml"), **options)

    return read


@pytest.mark.parametrize("end", ["\n", "\r\n"], ids=["LF", "CRLF"])
@pytest.mark.parametrize(
    ("line", "column"),
    [
        (r'run = "grep \d x"', "15"),
        ('run: "x"', "4"),
        ("run = \u201cdump\u201d", "7, at U.201C LEFT DOUBLE QUOTATION MARK"),
        ('run =\u00a0"x"', "6, at U.00A0 NO-BREAK SPACE"),
    ],
    ids=ascii,
)
def test_a_syntax_error_has_its_line_and_column(read, line, column, end):
    with pytest.raises(JobFileError, match=rf"^jobs.toml:3: not valid TOML: .* \(column {column}\)$"):
        read(end.join(["[[job]]", 'name = "a"', line, "retries = 1"]))


@pytest.mark.parametrize("line", ["retry = 3", 'needs = ["missing-{}"]'])
def test_an_error_in_every_job_is_not_quadratic_work(read, monkeypatch, line):
    monkeypatch.setattr(difflib, "get_close_matches", Mock(wraps=difflib.get_close_matches))

    with pytest.raises(JobFileError) as caught:
        read(*(job(f"t{number}", more=line.format(number)) for number in range(1000)))

    *first, last = caught.value.problems
    assert [problem.split(": ")[1] for problem in first] == [f'job "t{number}"' for number in range(20)]
    assert last == "jobs.toml: and 980 more errors"
    assert difflib.get_close_matches.call_count <= 20


@pytest.mark.parametrize(("written", "typed"), [(COMPOSED, DECOMPOSED), (DECOMPOSED, COMPOSED)])
def test_names_match_in_any_normal_form_and_keep_their_own(read, written, typed):
    file = read(f'limits."{written}" = 1\n', job(written), job(needs=[typed, written], uses=[typed]))

    assert file.jobs["a"].needs == file.jobs["a"].uses == (written,)
    assert (file.find(typed), file.find("reduire")) == (written, None)


def test_jobs_that_differ_in_normal_form_only_stay_distinct(read):
    assert read(job(COMPOSED), job(DECOMPOSED, needs=[COMPOSED])).jobs[DECOMPOSED].needs == (COMPOSED,)


@pytest.fixture
def as_on_windows(monkeypatch):
    monkeypatch.setattr("durable_queue._command.jobs.jobfile.sys", Mock(platform="win32"))


@pytest.mark.usefixtures("as_on_windows")
@pytest.mark.parametrize("run", ["dump | gzip", "a&b", 'a "x" 2>&1 | b', "a && b & c", "a ^^| b", 'a "^"| b'])
def test_a_command_whose_failure_cmd_would_hide_is_refused(read, run):
    """S13.29."""
    with pytest.raises(JobFileError, match=r'job "a": run has "[|&]", .* shell = \["cmd", "/c"\]'):
        read(job(run=run))
    assert read(job(run=run, shell=["cmd", "/c"])).warnings == ()


@pytest.mark.usefixtures("as_on_windows")
@pytest.mark.parametrize(
    "run",
    ["a && b || c", "a > log 2>&1", "a <&3", 'get "x?a&b|c"', "echo a^&b ^| c", 'echo "a & b', ["a", "|"]],
)
def test_other_commands_for_cmd_are_accepted(read, run):
    """S13.29."""
    assert read(job(run=run)).warnings == ()


def test_limits(read):
    file = read("[limits]\ngpu = 2\ndisk = 1\n", job(uses=["gpu", "gpu"]))

    assert (file.limits, file.jobs["a"].uses) == ({"gpu": 2}, ("gpu",))
    assert file.warnings == ('jobs.toml: warning: limit "disk" has no effect; no job has uses = ["disk"]',)


@pytest.mark.parametrize(
    "text",
    [
        job(run=["sync", "D:\new\backup"]),
        job(run=["sync", "--to=C:\temp files"]),
        job(run=["sync", "data\raw.csv"]),
        job(run="copy a D:\new", shell=["pwsh", "-c"]),
        job(more=r'env.OUT = "c:\temp"'),
    ],
)
def test_a_windows_path_that_became_escapes_gets_a_warning(read, text):
    (warning,) = read(text).warnings

    assert "control character" in warning
    assert "single quotes" in warning


@pytest.mark.parametrize(
    "run",
    [
        "cd ..\nmake",
        "false\ntrue",
        ["cut", "-d\t"],
        ["printf", "%s\n"],
        ["x", r"D:\new"],
        ["python", "-c", "import os\nwith a as F:\n\tpass"],
    ],
)
def test_intended_control_characters_get_no_warning(read, run):
    assert read('shell = ["sh", "-c"]\n', job(run=run)).warnings == ()


@pytest.mark.parametrize(
    ("lines", "named"),
    [
        ('run = "dump >\u00a0shop.sql"', "run contains U+00A0 NO-BREAK SPACE"),
        ('run = "rm \u2013r old"', "run contains U+2013 EN DASH"),
        ('run = "touch \u201cmy file\u201d"', "run contains U+201C LEFT DOUBLE QUOTATION MARK"),
        ('run = ["sync", "\u2014delete"]', "run contains U+2014 EM DASH"),
        ('env.TOKEN = "abc\u200b"\nrun = "x"', "env contains U+200B ZERO WIDTH SPACE"),
    ],
    ids=ascii,
)
def test_a_character_that_was_pasted_into_a_command_gets_a_warning(read, lines, named):
    (warning,) = read('[[job]]\nname = "a"\n', lines).warnings

    assert warning.startswith(f'jobs.toml: warning: job "a": {named};')


@pytest.mark.parametrize(
    "run",
    [
        r'"echo 10\u00a0km"',
        "\"echo 'the \u201cnew\u201d one \u2013or not'\"",
        '"cp Anna\u2019s 2020\u2013now"',
        '["say", "\u201cyes\u201d \u2014or no"]',
    ],
    ids=ascii,
)
def test_an_escape_and_prose_get_no_warning(read, run):
    assert read('[[job]]\nname = "a"\nrun = ', run).warnings == ()


def test_control_characters_in_cwd_are_refused(read):
    with pytest.raises(JobFileError, match=r': job "a": cwd .* control character "\\n"; .*single quotes'):
        read(job(cwd="D:\new"))


@pytest.mark.parametrize("cwd", ["~/photos", "$HOME/photos", "${HOME}/$OWN"])
def test_cwd_is_expanded(read, tmp_path, monkeypatch, cwd):
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path / "home"))

    assert read(job(cwd=cwd, more='env.OWN = "photos"')).jobs["a"].cwd == tmp_path / "home" / "photos"


@pytest.mark.parametrize(
    "cwd", ["~", "$PATH", pytest.param("a\tb", marks=not_on_windows("Windows forbids this name"))]
)
def test_a_folder_that_exists_is_taken_literally(read, tmp_path, cwd):
    (tmp_path / cwd).mkdir()

    assert read(job(cwd=cwd)).jobs["a"].cwd == tmp_path / cwd


def test_an_empty_variable_does_not_lead_to_the_root(read):
    with pytest.raises(JobFileError, match=r"\$BUILD has no value"):
        read(job(cwd="$BUILD/", more='env.BUILD = ""'), first_run=True)


def test_a_missing_folder_is_refused_only_if_nothing_can_make_it(read):
    with pytest.raises(JobFileError, match=r': job "a": cwd: there is no folder .*out'):
        read(job(cwd="out"), job("b", needs=["a"]), first_run=True)

    assert read(job(cwd="out")).warnings
    assert read(job(cwd="out", retries=1), first_run=True).warnings
    assert read(job("b"), job(cwd="out"), first_run=True).warnings
    assert read(job(cwd="out"), job("b", needs=["a"], if_needed_fails="run"), first_run=True).warnings
    assert not read(job("b"), job(cwd="out", needs=["b"]), first_run=True).warnings


def test_jobs_from_standard_input_run_in_the_current_folder(monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(job().encode())))

    assert read_job_file(Path("-")).jobs["a"].cwd == Path.cwd()


@not_on_windows("Windows has no /dev")
def test_jobs_from_a_file_descriptor_run_in_the_current_folder(tmp_path):
    (tmp_path / "jobs.toml").write_text(job())

    with (tmp_path / "jobs.toml").open() as file:
        assert read_job_file(Path(f"/dev/fd/{file.fileno()}")).jobs["a"].cwd == Path.cwd()
