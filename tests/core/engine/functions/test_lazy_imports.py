"""The lazy imports of an application: which are loaded, and when (S22.1)."""

import importlib
import sys
import time
from textwrap import dedent

import pytest

from durable_queue import BlockingQueue, MemoryQueueStorage, run
from durable_queue.testing._sleeps import sleep, sleeps_replaced_in
from tests.helpers.platforms import needs_lazy_imports

pytestmark = needs_lazy_imports

STEPS = """
from durable_queue import task

@task
def increase(number: int) -> int:
    return number + 1
"""
ROOT = """
from durable_queue import task

@task
def root(number: int) -> int:
    return increase.bind(number).output
"""
SHAPES = """
from dataclasses import dataclass

@dataclass
class Square:
    side: int
"""


@pytest.fixture
def write(tmp_path, monkeypatch):
    """Writes a module into the application's folder, or into its "site-packages"."""

    def write(path, *texts):
        (file := tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_text("\n".join(map(dedent, texts)))
        importlib.invalidate_caches()

    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    yield write
    for name in [name for name in sys.modules if name.startswith("my_")]:
        del sys.modules[name]


def result_of(call, tasks):
    with BlockingQueue(MemoryQueueStorage(), tasks=tasks) as queue:
        return queue.result(queue.enqueue(call))


def test_run_registers_a_function_behind_a_lazy_import(write, tmp_path):
    write("my_steps.py", STEPS)
    write("my_app.py", "lazy from my_steps import increase", ROOT)
    assert run(importlib.import_module("my_app").root.bind(1), tmp_path / "state.db") == 2


def test_an_installed_application_has_the_functions_of_its_own_package(write):
    write("site-packages/my_app/__init__.py", "lazy from .steps import increase")
    write("site-packages/my_app/steps.py", STEPS)
    write("site-packages/my_app/tasks.py", "lazy from . import increase", ROOT)
    tasks = importlib.import_module("my_app.tasks")
    assert result_of(tasks.root.bind(1), tasks) == 2


def test_the_search_leaves_modules_and_other_packages_lazy_and_skips_what_fails(write):
    write("site-packages/my_library.py", SHAPES)
    write("my_slow.py")
    write("my_package/__init__.py", "lazy from . import slow")
    write("my_package/slow.py")
    write("my_optional.py", "import my_missing")
    imports = """
        lazy import my_slow
        lazy import my_package.slow
        lazy from my_package import slow
        lazy from my_library import Square
        lazy from my_missing import anything
        lazy from my_optional import something
    """
    write("my_app.py", imports, STEPS)
    app = importlib.import_module("my_app")
    assert result_of(app.increase.bind(1), app) == 2
    assert not {"my_slow", "my_package.slow", "my_library"} & sys.modules.keys()


def test_a_type_is_loaded_when_its_own_annotation_is_needed(write):
    write("my_shapes.py", SHAPES)
    write("my_frames.py", SHAPES)
    source = """
        lazy import my_shapes
        lazy from my_frames import Square
        lazy from my_missing import Logger
        from durable_queue import task

        @task
        def area(shape: my_shapes.Square, frames: list[Square] = [], log: Logger | None = None) -> int:
            return sum(one.side**2 for one in [shape, *frames])
    """
    write("my_app.py", source)
    area = importlib.import_module("my_app").area
    assert "my_shapes" not in sys.modules
    with BlockingQueue(MemoryQueueStorage(), tasks=[area]) as queue:
        shape = sys.modules["my_shapes"].Square(2)
        assert queue.result(queue.enqueue(area.bind(shape))) == 4
        assert "my_frames" not in sys.modules
        frame = importlib.import_module("my_frames").Square(3)
        assert queue.result(queue.enqueue(area.bind(shape, [frame]))) == 13


def test_a_missing_package_that_an_annotation_needs_is_named(write):
    source = """
        lazy from my_missing import Square
        from durable_queue import task

        @task
        def area(shape: Square) -> int: ...
    """
    write("my_app.py", source)
    area = importlib.import_module("my_app").area
    with pytest.raises(TypeError, match=r"area cannot be resolved \(No module named 'my_missing'\)"):
        BlockingQueue(MemoryQueueStorage(), tasks=[area])


def test_a_simulation_replaces_a_sleep_behind_a_lazy_import(write):
    write("my_app.py", "lazy import time\nlazy from time import sleep")
    app = importlib.import_module("my_app")
    with sleeps_replaced_in([app]):
        assert (app.sleep, app.time.sleep) == (sleep, sleep)
    assert (app.sleep, app.time) == (time.sleep, time)


def test_lazy_late_and_generic_annotations_work_together(write):
    """S22.13."""
    write("my_shapes.py", SHAPES)
    write(
        "my_app.py",
        """
        from dataclasses import dataclass
        from pathlib import Path

        from durable_queue import task

        lazy import my_shapes
        lazy from decimal import Decimal

        type Tree[T] = T | list[Tree[T]]

        @dataclass
        class Order:
            file: Box[Path]
            prices: frozendict[str, Decimal]

        @dataclass
        class Box[T]:
            item: T

        @task
        def same(order: Order, tree: Tree[my_shapes.Square]) -> tuple[Order, Tree[my_shapes.Square]]:
            return order, tree

        def values():
            order = Order(Box(Path("a")), frozendict(net=Decimal("1.10")))
            return order, [my_shapes.Square(1), [my_shapes.Square(2)]]
        """,
    )
    app = importlib.import_module("my_app")

    with BlockingQueue(MemoryQueueStorage(), tasks=[app.same]) as queue:
        assert repr(queue.result(queue.enqueue(app.same.bind(*app.values())))) == repr(app.values())
