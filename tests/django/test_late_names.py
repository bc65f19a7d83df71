"""Annotations and imports that Python evaluates late."""

import pytest

from tests.helpers.platforms import needs_lazy_imports

pytestmark = pytest.mark.slow

TOTAL = """
from typing import TYPE_CHECKING

from django.tasks import task
from durable_queue.django import options

if TYPE_CHECKING:
    from collections.abc import Sequence

def by_length(prices: Sequence[int]) -> str:
    return str(len(prices))

@task
@options(limit_by=by_length, max_concurrent=1)
def total(prices: Sequence[int]) -> int:
    return sum(prices)
"""


def test_a_task_and_its_options_may_name_a_type_for_checkers(project):
    project.append("shop/prices.py", TOTAL)
    tests = """
        from django.test import TestCase
        from durable_queue.django import run_tasks
        from shop.prices import total

        class TotalTest(TestCase):
            def test_total(self):
                with run_tasks():
                    result = total.enqueue([3, 4])
                result.refresh()
                self.assertEqual(result.return_value, 7)
    """
    project.append("shop/test_prices.py", tests)
    assert "Ran 1 test" in project.manage("test", "shop.test_prices").stderr


@needs_lazy_imports
def test_a_function_that_an_app_imports_lazily_is_registered(project):
    project.append(
        "shop/steps.py", "from durable_queue import task\n@task\ndef increase(n: int): return n + 1"
    )
    project.append("shop/tasks.py", "lazy from .steps import increase")
    code = """
        from shop.steps import increase

        print(get_queue().get_task(enqueue(increase.bind(1))).type)
    """
    assert project.shell(code).stdout.split() == ["increase"]
