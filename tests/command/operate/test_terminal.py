"""Terminals, pipes, usage and completion."""

import os
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stdout, suppress
from pathlib import Path

import pytest

from tests.command.operate.support import ROOT, Mail, nightly, store, task
from tests.helpers.platforms import needs_pty, needs_sh

pytestmark = pytest.mark.medium


@pytest.fixture
def in_terminal(cli, monkeypatch):
    """Return what a command writes to a pseudo-terminal; `on_output` gets all that has arrived so far."""
    import termios  # noqa: PLC0415 - Windows has none

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)

    def call(line, width=80, on_output=len):
        master, slave = os.openpty()
        termios.tcsetwinsize(slave, (24, width))

        def read():
            data = b""
            with os.fdopen(master, "rb", buffering=0) as source, suppress(OSError):
                while block := source.read(4096):
                    data += block
                    on_output(data)
            return data.decode().replace("\r\n", "\n")

        with ThreadPoolExecutor(1) as pool:
            reading = pool.submit(read)
            with os.fdopen(slave, "w", encoding="utf-8") as stream, redirect_stdout(stream):
                assert cli(line).err == ""
            return reading.result(60)

    return call


@needs_pty
@pytest.mark.parametrize("width", [40, 57, 80])
@pytest.mark.slow
def test_output_fits_the_terminal(in_terminal, width):
    store(
        *nightly(),
        task("wide", "failed", name="字" * 15),
        task("long", "running", name="resize the picture " * 6),
        task("x", "waiting", needs=["long"], id="f" * 32, name=None),
    )
    for line in (
        "list q.db",
        "show q.db upload",
        "show q.db ffff",
        "show q.db long",
        "why q.db",
        "graph q.db",
        "watch q.db --once",
        "check q.db",
        "retry q.db --failed -n",
    ):
        text = in_terminal(line, width)
        rows = [
            row
            for row in re.sub(r"\x1b\[\d+m", "", text).splitlines()
            if not row.startswith("  durable-queue")
        ]
        assert max(len(row) + row.count("字") for row in rows) <= width, text
    assert all(
        words in in_terminal("list q.db", width) for words in ("because of upload", "ffffffff", "id-long")
    )


@needs_pty
@pytest.mark.parametrize("setting", [("NO_COLOR", "1"), ("TERM", "dumb")])
def test_colour_can_be_turned_off(in_terminal, monkeypatch, setting):
    store(*nightly())
    assert "\x1b[31mfailed\x1b[0m" in in_terminal("list q.db")
    assert "\x1b" not in in_terminal("list q.db --json")
    monkeypatch.setenv(*setting)
    assert "\x1b" not in in_terminal("list q.db")


@needs_pty
def test_watch_redraws_with_progress_until_the_end(in_terminal, service):
    seen = threading.Event()

    def send(mail, context):
        context.report_progress(0.25)
        seen.wait(60)

    store(task("a", "completed"), task("b"))
    service.register(Mail, send)
    service.start()
    text = in_terminal("watch q.db --ask --every 20ms", on_output=lambda data: b"25%" in data and seen.set())
    assert "[##########----------]  1 of 2   1 running\n\x1b[36mrunning\x1b[0m  b  25%" in text
    assert text.endswith("\x1b[2A\x1b[J[####################]  2 of 2\n")


@needs_pty
def test_watch_asks_nothing_with_a_sqlite_that_is_unsafe_for_two_writers(in_terminal, service, monkeypatch):
    seen = threading.Event()
    monkeypatch.setattr("sqlite3.sqlite_version_info", (3, 40, 1))
    store(task("a"))
    service.register(Mail, lambda mail, context: seen.wait(60))
    service.start()
    in_terminal("watch q.db --every 20ms", on_output=lambda data: data.count(b"1 running") > 1 and seen.set())
    assert service.health().warning is None


def test_a_closed_pipe_and_an_ascii_locale_cause_no_traceback():
    store(*(task(f"é{n}" + "x" * 150) for n in range(600)))
    command = [sys.executable, "-m", "durable_queue", "list", "q.db", "--limit", "600"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTHONIOENCODING": "ascii"}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        assert rb"\xe90" in child.stdout.read(1000)
        child.stdout.close()
        assert (child.wait(60), child.stderr.read()) == (141, b"")


def test_a_reader_that_left_before_the_first_line():
    store(task("a"))
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "durable_queue", "list", "q.db"]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, env=environment, stdout=writer, stderr=subprocess.PIPE) as child:
        os.close(writer)
        assert (child.wait(60), child.stderr.read()) == (141, b"")


def test_the_options_of_run(cli, monkeypatch):
    monkeypatch.setattr(
        "durable_queue._command.main.run_file",
        lambda *given, **named: (*given, named["jobs"], named["plan"]),
    )
    for option in ("-j4", "--jobs 4"):
        assert cli(f"run n.toml a {option} --db x b -n").status == (
            Path("n.toml"),
            Path("x"),
            4,
            ("a", "b"),
            True,
        )
    assert cli("run -- -n.toml").status[0] == Path("-n.toml")
    assert cli("run n.toml --ag").status == cli("run n.toml --again --retry").status == 2
    assert cli("--help").out == cli("").err
    assert not re.search(r"docs/|durable_queue", cli("run --help").out)


def test_the_example_in_the_help_is_a_jobs_file(cli):
    Path("n.toml").write_text(cli("run --help").out.split("A jobs file:")[1].split("Exit status")[0])
    assert "upload" in cli("run n.toml --plan").out


def test_the_reference_names_only_options_that_exist(cli):
    def options_in(text):
        return set(re.findall(r"--[a-z][a-z-]+", text))

    commands = re.findall(r"^    (\w+)", cli("--help").out, re.MULTILINE)
    options = {command: options_in(cli(f"{command} --help").out) for command in commands}
    page = (ROOT / "docs/reference/command.md").read_text("utf-8")
    rows = re.findall(r"^\| `([a-z]+)` \|(.*)", page, re.MULTILINE)

    assert rows
    assert [command for command, rule in rows if options_in(rule) - options[command]] == []
    assert options_in(page) <= set().union(*options.values())
    of_bash = {"--posix"}
    assert options_in((ROOT / "docs/reference/jobs-file.md").read_text("utf-8")) <= options["run"] | of_bash


@needs_sh
def test_bash_completes_commands_options_and_files(cli):
    Path("script").write_text(cli("completion bash").out)
    Path("mail.db").touch()
    ask = '. ./script; COMP_WORDS=(durable-queue "$@"); COMP_CWORD=$#; _shtab_durable_queue; echo "${COMPREPLY[@]}"'
    for typed, expected in {
        "wh": "why",
        "why ma": "mail.db",
        "list mail.db --status f": "failed",
        "run --j": "--jobs",
    }.items():
        done = subprocess.run(
            ["bash", "-c", ask, "bash", *typed.split()],
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        )
        assert done.stdout.split() == [expected]


@needs_sh
@pytest.mark.integration
def test_zsh_loads_the_completion(cli):
    Path("script").write_text(cli("completion zsh").out)
    # Newer versions of shtab register the function before the first prompt.
    load = (
        'autoload compinit; compinit -uD; eval "$(<script)"; $precmd_functions; echo $_comps[durable-queue]'
    )
    done = subprocess.run(["zsh", "-fc", load], capture_output=True, text=True, check=True, timeout=60)
    assert (done.stdout, done.stderr) == ("_shtab_durable_queue\n", "")


@needs_pty
def test_only_the_state_is_coloured(in_terminal):
    store(task("a", "completed", type="failed mail"))

    assert re.findall(r"\x1b\[\d+m(\w+)", in_terminal("show q.db a")) == ["completed"]
