"""The page about speed shows one whole run."""

import re
import shutil

import pytest

from tests.stress.benchmarks import __main__ as command
from tests.stress.benchmarks import measuring, page
from tests.stress.benchmarks.measuring import ROOT, Row, Table

TABLE = Table(
    title="all sections",
    rows=[Row(measure=f"row of {section}", ours="1 s", section=section) for section in (*page.SECTIONS, "")],
)


@pytest.fixture(autouse=True)
def before(tmp_path, monkeypatch):
    """Have the command write to a copy of the page, and give its text."""
    monkeypatch.setattr(page, "PATH", shutil.copyfile(page.PATH, tmp_path / page.PATH.name))
    monkeypatch.setattr(measuring, "machine", lambda: ["an abacus"])
    monkeypatch.setattr(command, "_measure", lambda name, quick: [TABLE])
    return text()


def text():
    return page.PATH.read_text("utf-8")


def break_module(monkeypatch, broken, error):
    def measure(name, quick):
        if name == broken:
            raise error
        return [TABLE]

    monkeypatch.setattr(command, "_measure", measure)


def test_a_run_replaces_every_figure(monkeypatch):
    monkeypatch.setattr(command, "MODULES", ("everyday",))

    assert command.main(["--write"]) == 0

    machine, *tables = re.findall(r"<!-- measured: \w+ -->(.*?)<!-- end of", text(), re.DOTALL)
    assert "an abacus" in machine
    assert sorted(row for table in tables for row in table.strip().splitlines()[2:]) == sorted(
        f"| row of {section} | 1 s |" for section in page.SECTIONS
    )


@pytest.mark.parametrize("part", ["latency", "--quick", "--ratios"])
def test_a_part_of_a_run_is_not_written(part, capsys):
    with pytest.raises(SystemExit):
        command.main([part, "--write"])

    assert "one whole run" in capsys.readouterr().err


def test_a_failing_module_leaves_the_page_and_lets_the_others_run(before, monkeypatch, capsys):
    break_module(monkeypatch, "latency", RuntimeError("as asked"))

    assert command.main(["--write"]) == 1

    printed = capsys.readouterr()
    assert printed.out.count(TABLE.title) == len(command.MODULES) - 1
    assert "Failed: latency." in printed.out
    assert "as asked" in printed.err
    assert text() == before


def test_an_interrupted_run_leaves_the_page(before, monkeypatch):
    break_module(monkeypatch, command.MODULES[-1], KeyboardInterrupt())

    with pytest.raises(KeyboardInterrupt):
        command.main(["--write"])

    assert text() == before


def test_no_section_keeps_the_figures_of_an_earlier_run(before):
    with pytest.raises(ValueError, match=page.SECTIONS[-1]):
        page.write([], [Table(title="all but the last", rows=TABLE.rows[:-2])])

    assert text() == before


def test_the_page_names_the_versions_of_the_other_queues():
    pins = re.findall(r"(\S+)==(\S+)", (ROOT / "tests/stress/benchmarks/requirements.txt").read_text("utf-8"))

    assert pins
    assert [pin for pin in pins if " ".join(pin) not in text().lower()] == []


def test_contributing_names_the_modules():
    contributing = (ROOT / "CONTRIBUTING.md").read_text("utf-8")

    assert [name for name in command.MODULES if f"`{name}`" not in contributing] == []
