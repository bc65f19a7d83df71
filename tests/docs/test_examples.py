"""Every example of the documentation runs and passes ``mypy --strict``.

The Python blocks of a page share a namespace and run in order, in an empty folder; then the tests that they define run,
which may ask for ``tmp_path``.
A block with a title shows a part of the file of that name and must stand there. A console block behind
``<!-- run -->`` is run line by line, in a folder that holds a copy of ``docs``.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import re
import shutil
import signal
import subprocess
import sys
import types
from contextlib import nullcontext
from datetime import timedelta
from pathlib import Path

import pytest

from durable_queue import task
from durable_queue.serialization import make_converter
from tests.docs.pages import PAGES, ROOT, Block, blocks, name_of
from tests.docs.quiet import python_path, twice_without_warnings

pytestmark = pytest.mark.integration

# `py` is for the signatures on the API pages, which do not run.
LANGUAGES = {"", "console", "py", "python", "text", "toml", "sql", "json", "mermaid"}


def program(page: Path) -> str:
    """The Python blocks of a page, each at its own line, so that errors point into the page."""
    source = ""
    for block in blocks(page):
        if block.language == "python" and not block.title:
            source += "\n" * (block.line - 1 - source.count("\n")) + block.code
    return source


def module_of(page: Path) -> str:
    """An identifier for a page. A guide and an API page may have the same file name."""
    return re.sub(r"\W", "_", name_of(page))


def keyring_in_memory():
    from keyring.backend import KeyringBackend  # noqa: PLC0415 - `make test` has no keyring

    passwords = {}

    class InMemory(KeyringBackend):
        priority = 1

        def get_password(self, service, username):
            return passwords.get((service, username))

        def set_password(self, service, username, password):
            passwords[service, username] = password

    return InMemory()


@pytest.fixture
def run_page(tmp_path, monkeypatch, request):
    """Run a page in an empty folder and return it as a module."""

    def run(page):
        monkeypatch.chdir(tmp_path)
        if "DATABASE_URL" in program(page):
            postgres = request.getfixturevalue("postgres")
            database = module_of(page).lower()
            postgres.execute(f"CREATE DATABASE {database}")
            monkeypatch.setenv("DATABASE_URL", postgres.dsn_of(database=database))
        # Never the passwords of whoever runs the tests.
        monkeypatch.setattr("keyring.core._keyring_backend", keyring_in_memory())
        # Classes find their module here when their annotations are resolved.
        module = types.ModuleType("page")
        monkeypatch.setitem(sys.modules, "page", module)
        exec(compile(program(page), str(page), "exec", dont_inherit=True), vars(module))
        return module

    return run


TESTING_GUIDE = ROOT / "docs" / "how-to" / "test-your-program.md"


def test_the_testing_guide_passes_under_pytest(tmp_path):
    (tmp_path / "test_shop.py").write_text(program(TESTING_GUIDE), "utf-8")
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-W",
        "error",
        "-o",
        "asyncio_default_fixture_loop_scope=function",
    ]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    "page", [page for page in PAGES if program(page) and page != TESTING_GUIDE], ids=name_of
)
def test_the_python_of_a_page_runs(page, run_page, tmp_path_factory):
    for name, value in list(vars(run_page(page)).items()):
        if name.startswith("test_"):
            folder = (
                [tmp_path_factory.mktemp(name)] if "tmp_path" in inspect.signature(value).parameters else []
            )
            asyncio.run(value(*folder)) if inspect.iscoroutinefunction(value) else value(*folder)


def test_the_services_work(run_page):
    """Their page only defines them, because they run until a signal."""
    page = run_page(ROOT / "docs" / "how-to" / "run-a-service.md")

    async def serve_one_mail(service):
        sent = asyncio.Event()

        @task
        async def send(to: str):
            sent.set()

        page.send = send
        async with page.DurableQueue("mail.db", tasks=[send], start=False) as queue:
            await queue.enqueue(send.bind("ada"))
        before = signal.getsignal(signal.SIGTERM)
        serving = asyncio.create_task(service())
        await sent.wait()
        assert signal.getsignal(signal.SIGTERM) != before
        signal.raise_signal(signal.SIGTERM)
        await serving

    async def supervised():
        await page.serve_or_exit(page.DurableQueue("mail.db", tasks=[page.send]))

    asyncio.run(serve_one_mail(page.serve))
    asyncio.run(serve_one_mail(supervised))


SCRIPT_GUIDE = ROOT / "docs" / "how-to" / "resume-a-script.md"


def test_the_tool_of_the_script_guide_finds_duplicates(run_page, monkeypatch, capsys):
    """Its page only defines it, because it needs arguments."""
    page = run_page(SCRIPT_GUIDE)
    folder = Path("papers")
    folder.mkdir()
    for name, text in {"a": "same", "b": "same", "c": "other"}.items():
        (folder / name).write_text(text)
    monkeypatch.setattr(sys, "argv", ["tool", "papers"])
    capsys.readouterr()

    page.main()
    assert capsys.readouterr().out == f"{folder / 'a'} = {folder / 'b'}\n"

    (folder / "b").write_text("other")
    page.main()
    assert capsys.readouterr().out == f"{folder / 'b'} = {folder / 'c'}\n"


def test_the_migration_example_reads_the_first_version(run_page):
    page = run_page(ROOT / "docs" / "how-to" / "in-production.md")
    payload = page.migrate(page.migrate({"address": "ada", "after": 30}, 1), 2)

    assert payload["to"] == "ada"
    assert make_converter().structure(payload["after"], timedelta) == timedelta(seconds=30)


def test_the_python_of_all_pages_passes_mypy(tmp_path):
    """One process checks all pages and the example files."""
    for page in PAGES:
        (tmp_path / f"{module_of(page)}.py").write_text(program(page), "utf-8")
    files = [*tmp_path.glob("*.py"), *(ROOT / "docs" / "examples").glob("*.py")]
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", *files],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )

    assert checked.returncode == 0, checked.stdout + checked.stderr


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_an_excerpt_stands_in_its_file(page: Path) -> None:
    """A block with a title shows lines that stand in the file of that name, as they are."""
    for block in blocks(page):
        if block.title:
            found = [*(ROOT / "docs").rglob(block.title), *(ROOT / "tests").rglob(block.title)]
            assert found, f"{page}:{block.line}: there is no {block.title}"
            assert any(block.code in file.read_text("utf-8") for file in found), f"{page}:{block.line}"


@pytest.mark.skipif(shutil.which("sh") is None, reason="needs a POSIX shell")
@pytest.mark.parametrize(
    "page", [page for page in PAGES if "<!-- run -->" in page.read_text("utf-8")], ids=name_of
)
def test_the_commands_of_a_page_run(page: Path, tmp_path: Path) -> None:
    """The console blocks that are marked with `run` end well."""
    shutil.copytree(ROOT / "docs", tmp_path / "docs", ignore=shutil.ignore_patterns("__pycache__"))
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    marked = [block for block in blocks(page) if block.language == "console" and block.comment == "run"]
    assert marked, "the mark stands before no console block"
    for block in marked:
        lines = [line.removeprefix("$ ") for line in block.code.splitlines()]
        with twice_without_warnings("primes.py") if "primes.py" in block.code else nullcontext():
            subprocess.run(
                ["sh", "-e", "-c", "\n".join(lines)],
                cwd=tmp_path,
                env={**os.environ, "PATH": path, "PYTHONPATH": python_path()},
                stdin=subprocess.DEVNULL,
                check=True,
                timeout=120,
            )


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_every_block_says_what_it_is(page: Path) -> None:
    """A misspelt language would keep a block from being run."""
    assert {block.language for block in blocks(page)} <= LANGUAGES


def test_blocks_are_found(tmp_path: Path) -> None:
    """The runner sees what a reader sees: languages, titles, comments and lines, also in a list."""
    page = tmp_path / "page.md"
    page.write_text(
        "# Title\n\n```python\nx = 1\n```\n\n<!-- a comment -->\n\n```python\ny = 2\n```\n\n"
        'Text.\n\n```python title="a.py"\nz = 3\n```\n\n- item\n\n  ```console\n  $ ls\n  ```\n',
        encoding="utf-8",
    )

    assert blocks(page) == [
        Block(4, "python", "", "", "x = 1\n"),
        Block(10, "python", "", "a comment", "y = 2\n"),
        Block(16, "python", "a.py", "", "z = 3\n"),
        Block(22, "console", "", "", "$ ls\n"),
    ]
