"""The pages about speed show one whole run, apart from the tables that name their own machine."""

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
    """Have the command write to copies of the pages, and give their text."""
    monkeypatch.setattr(page, "PATHS", [shutil.copyfile(path, tmp_path / path.name) for path in page.PATHS])
    monkeypatch.setattr(measuring, "machine", lambda: ["an abacus"])
    monkeypatch.setattr(command, "_measure", lambda name, quick: [TABLE])
    return text()


def text():
    return "".join(path.read_text("utf-8") for path in page.PATHS)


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
    assert text().count("an abacus") == 1
    assert sorted(row for table in tables for row in re.findall(r"\|.*", table)[2:]) == sorted(
        f"| row of {section} | 1 s |" for section in page.SECTIONS
    )


@pytest.mark.parametrize("name", page.SEPARATE)
def test_a_separate_table_is_written_alone_with_its_machine(name, before):
    assert command.main([name, "--write"]) == 0

    block = re.compile(rf"<!-- measured: {name} -->.*<!-- end of {name} -->", re.DOTALL)
    [written] = block.findall(text())
    assert f"| row of {name} | 1 s |" in written
    assert "an abacus" in written
    assert block.sub("", text()) == block.sub("", before)


@pytest.mark.parametrize("part", ["latency", "--quick", "--ratios", "flexiq latency", "flexiq --quick"])
def test_a_part_of_a_run_is_not_written(part, capsys):
    with pytest.raises(SystemExit):
        command.main([*part.split(), "--write"])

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
    files = (ROOT / "tests/stress/benchmarks").glob("requirements*.txt")
    pins = [pin for file in files for pin in re.findall(r"(\S+)==(\S+)", file.read_text("utf-8"))]

    assert pins
    assert [pin for pin in pins if " ".join(pin) not in text().lower()] == []


def test_contributing_names_the_modules():
    contributing = (ROOT / "CONTRIBUTING.md").read_text("utf-8")

    assert [name for name in command.MODULES if f"`{name}`" not in contributing] == []
