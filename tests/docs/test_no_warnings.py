"""The README's programs and all examples run twice without a warning.

A warning that a right program gets is a fault. Most examples are checked by the tests that run them anyway, with
`twice_without_warnings`. This file runs the others, and demands that none is left out.
"""

import ast
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT, blocks
from tests.docs.quiet import twice_without_warnings

pytestmark = pytest.mark.slow


def run_twice(folder, source):
    """Run a script twice in a folder, and return what it has printed each time."""
    (folder / "program.py").write_text(source, "utf-8")
    return [subprocess.check_output([sys.executable, "program.py"], cwd=folder, text=True) for _ in range(2)]


def test_every_example_is_checked():
    sources = (file.read_text("utf-8") for file in (ROOT / "tests").rglob("test_*.py"))
    checked = {
        argument.value
        for source in sources
        if twice_without_warnings.__name__ in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == twice_without_warnings.__name__
        for argument in node.args
    }
    examples = {path.name for path in (ROOT / "docs" / "examples").glob("[!.]*")} - {"__pycache__"}
    assert checked == examples, "the test that runs an example needs twice_without_warnings"


@twice_without_warnings()
def test_the_programs_of_the_readme(tmp_path):
    source = "".join(block.code for block in blocks(ROOT / "README.md") if block.language == "python")
    source += "test_a_failed_read_is_retried()\n"
    words = len(source.split())
    assert run_twice(tmp_path, source) == [f"New photo: https://example.com/cat.jpg\n{words} words\n"] * 2


@twice_without_warnings("json_file_storage.py")
def test_the_programs_of_the_readme_on_the_adapter_of_the_guide(tmp_path):
    source = "from docs.examples.json_file_storage import SharedJsonFileStorage\n"
    source += "".join(block.code for block in blocks(ROOT / "README.md") if block.language == "python")
    source += "test_a_failed_read_is_retried()\n"
    for number, storage in enumerate(['"app.db"', '"words.db"', "MemoryQueueStorage()"]):
        assert storage in source
        source = source.replace(storage, f'SharedJsonFileStorage("{number}.json")')
    source += 'Path("2.json").unlink()  # a test begins with an empty store\n'
    words = len(source.split())
    assert run_twice(tmp_path, source) == [f"New photo: https://example.com/cat.jpg\n{words} words\n"] * 2


@twice_without_warnings("counting_storage.py")
def test_the_wrapper_of_the_guide_counts_the_writes_of_a_task(tmp_path):
    source = (ROOT / "docs" / "examples" / "counting_storage.py").read_text("utf-8")
    for printed in run_twice(tmp_path, source):
        greeting, *counts = printed.splitlines()
        assert greeting == "Hello, Ada"
        assert int(dict(map(str.split, counts))["apply"]) > 1


ADAPTER_AND_MIDDLEWARE = """
from docs.examples.json_file_storage import AtomicJsonFileStorage, JsonFileStorage
from docs.examples.sentry_middleware import report_errors
from durable_queue import BlockingQueue, task

@task
def double(number: int) -> int:
    return 2 * number

for adapter in JsonFileStorage, AtomicJsonFileStorage:
    with BlockingQueue(adapter(f"{adapter.__name__}.json"), tasks=[double], middleware=[report_errors]) as queue:
        print(queue.result(queue.enqueue(double.bind(len(queue.get_tasks())))))
"""


@pytest.mark.integration
@twice_without_warnings("json_file_storage.py", "sentry_middleware.py")
def test_the_examples_that_are_no_programs(tmp_path):
    assert run_twice(tmp_path, ADAPTER_AND_MIDDLEWARE) == ["0\n0\n", "2\n2\n"]


NOISY = """
import logging, warnings
logging.basicConfig(filename="log", level=logging.INFO)
logging.getLogger("durable_queue.work").error("an error")
logging.getLogger("durable_queue").warning("on purpose")
logging.getLogger("durable_queue").info("no warning")
logging.getLogger("application").warning("not of the queue")
warnings.warn("hidden by default", ResourceWarning)
"""


def test_the_check_sees_the_warnings_that_a_program_does_not_show(tmp_path):
    found = r"\(\):(\s+an error\s+.*ResourceWarning: hidden by default){2}$"
    with pytest.raises(AssertionError, match=found), twice_without_warnings(expected=["on purpose"]):
        run_twice(tmp_path, NOISY)
