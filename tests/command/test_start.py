"""What a command loads and freezes, so that it starts quickly."""

import subprocess
import sys
from importlib.util import find_spec

import pytest

from durable_queue import BlockingQueue, task
from durable_queue._command.operate.perform import load
from durable_queue._command.parser import Parser

COMMANDS = sorted(Parser()._commands.choices)


@task
def add(a: int, b: int) -> int:
    return a + b


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def parent():
    """The id of a task in q.db that waits for many inputs."""
    with BlockingQueue("q.db", tasks=[add, total], start=False) as queue:
        return queue.enqueue(total.bind([add.bind(one, 1).output for one in range(5)]))


@task
def total(numbers: list[int]) -> int:
    return sum(numbers)


def last_line(program, *arguments):
    """Return the words of the last line that a program prints in a process of its own."""
    start = "import gc, sys\nfrom durable_queue._command.main import main\n"
    command = [sys.executable, "-c", start + program, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()[-1].split()


@pytest.mark.medium
def test_list_loads_no_other_command():
    with BlockingQueue("q.db", tasks=[add], start=False) as queue:
        queue.enqueue(add.bind(1, 2))
    unused = {
        f"durable_queue.{package}.{name}"
        for package, names in {
            "_command.operate": "causes changing graph log rescheduling upkeep watch why",
            "_command.jobs": "journal run",
            "_operator": "advising changing explained finding needs",
        }.items()
        for name in names.split()
    }
    assert all(map(find_spec, unused))

    status, *loaded = last_line("print(main(), *sys.modules)", "list", "q.db")

    assert (status, unused.intersection(loaded)) == ("0", set())


@pytest.mark.medium
def test_watch_has_loaded_what_a_later_update_needs(parent):
    """Only an update in a terminal with a task that waits for its inputs needs the words for those."""
    with BlockingQueue("other.db", tasks=[add], start=False) as queue:
        other = queue.enqueue(add.bind(1, 2))
    program = f"""
from durable_queue._command.terminal import Terminal
Terminal.of = lambda stream: Terminal(width=80, can_redraw=True)
main(["watch", "other.db", {other!r}, "--once"])
loaded = set(sys.modules)
main(["watch", "q.db", {str(parent)!r}, "--once"])
print("new:", *(name for name in sys.modules.keys() - loaded if "durable_queue" in name))
"""
    assert last_line(program) == ["new:"]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("call", "arguments", "is_frozen"),
    [
        ("main()", "list q.db", True),
        ("main()", "run jobs.toml --plan", True),
        ("main()", "work shop:queue", False),
        ("main(sys.argv[1:])", "list q.db", False),
        ("main(sys.argv[1:])", "run jobs.toml --plan", False),
    ],
)
def test_only_a_process_without_code_of_an_application_is_frozen(call, arguments, is_frozen, parent, folder):
    """A frozen file that the application has left open would lose its buffer at the exit."""
    (folder / "jobs.toml").write_text('[[job]]\nname = "one"\nrun = "echo"\n')
    (folder / "shop.py").write_text("queue = None\n")
    program = f"before = gc.get_freeze_count()\n{call}\nprint(gc.get_freeze_count() > before, gc.isenabled())"

    assert last_line(program, *arguments.split()) == [str(is_frozen), "True"]


@pytest.mark.parametrize("first", [*COMMANDS, "lis", "--help"])
def test_the_parser_for_one_command_answers_like_the_whole(first, capsys):
    def answer(parser, words):
        try:
            return parser.parse(words)
        except SystemExit as end:
            return end.code, capsys.readouterr()

    for rest in [], ["--help"], ["bash"], ["q.db", "--wrong"], ["--", "q.db", "a", "b"]:
        words = [first, *rest]
        assert answer(Parser.for_words(words), words) == answer(Parser(), words)


def test_each_operator_command_has_its_function():
    names = [name for name in COMMANDS if name not in ("completion", "run", "web", "work")]

    assert [load(name).__name__.removesuffix("_tasks") for name in names] == names
