"""The values of Django's tasks follow Django's rules, not those of task functions."""

import pytest

pytestmark = pytest.mark.slow

SHOW = """
from django.tasks import task

@task
def show(value):
    return repr(value), value
"""
TESTS = """
from datetime import date

from django.test import TestCase
from durable_queue.django import run_tasks
from shop.show import show

class ValuesTest(TestCase):
    def test_a_tuple_becomes_a_list_and_a_key_like_a_tag_stays_a_key(self):
        with run_tasks():
            result = show.enqueue({"$py.tuple": (1, 2)})
        result.refresh()
        plain = {"$py.tuple": [1, 2]}
        self.assertEqual(result.args, [plain])
        self.assertEqual(result.return_value, [repr(plain), plain])

    def test_a_date_is_refused(self):
        with self.assertRaises(TypeError):
            show.enqueue(date(2030, 1, 2))
"""


def test_a_task_and_its_result_have_plain_json(project):
    project.append("shop/show.py", SHOW)
    project.append("shop/test_values.py", TESTS)

    assert "Ran 2 tests" in project.manage("test", "shop.test_values").stderr
