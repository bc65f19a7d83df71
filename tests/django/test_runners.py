"""The guide's test and `probe/shop/cases.py`, under Django's runner and under pytest-django."""

import re

import pytest

# A test runner imports this before it has set its tests up.
EARLY = """
from shop.jobs import echo
echo.enqueue()
"""
FUNCTIONS = """
import pytest
from django.contrib.auth.models import User
from durable_queue.django import get_queue, run_tasks
from shop import jobs

@pytest.mark.parametrize("turn", [1, 2])
def test_without_a_database(turn):
    jobs.echo.enqueue()
    assert len(get_queue().get_tasks()) == 1

def test_with_a_database(db):
    with run_tasks():
        jobs.add_user.enqueue("ada")
    assert User.objects.get().username == "ada"
"""


@pytest.mark.parametrize(
    ("database", "command", "least"),
    [
        ("file", "manage.py test shop.tests shop.cases", 35),
        ("postgres", "manage.py test shop.tests shop.cases --parallel 2", 35),
        ("file", "-m pytest --ds mysite.settings shop/tests.py shop/cases.py shop/functions.py", 38),
    ],
    ids=["django", "parallel on postgres", "pytest"],
)
@pytest.mark.long_after_first
def test_the_tests_of_a_site_pass_and_leave_the_real_queue_alone(project, command, least):
    """S31.2, S31.5, S31.6, S31.8, S31.9, S31.10, S31.11."""
    project.shell("jobs.echo.enqueue()")
    before = project.queue.get_tasks()
    project.append("shop/admin.py", EARLY)
    project.append("shop/functions.py", FUNCTIONS)

    done = project.python(*command.split())

    assert int(re.search(r"(\d+) (tests in|passed)", done.stdout + done.stderr)[1]) >= least
    assert project.queue.get_tasks() == before


MIGRATION = """
from django.db import migrations
from django.db.models.signals import post_migrate
from shop.jobs import echo

post_migrate.connect(lambda **_: echo.enqueue(), weak=False)

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda *_: echo.enqueue())]
"""
FIRST = """
from django.core.management import call_command
from django.test import TestCase
from durable_queue.django import get_queue
from shop import jobs

class First(TestCase):
    @classmethod
    def setUpTestData(cls):
        jobs.add_user.enqueue("ada")

    def test_it(self):
        assert {one.type for one in get_queue().get_tasks()} == {"shop.jobs.add_user"}
        call_command("migrate")
        assert {one.type for one in get_queue().get_tasks()} == {"shop.jobs.add_user", "shop.jobs.echo"}
"""


@pytest.mark.parametrize(
    "command", ["manage.py test shop.first", "-m pytest --ds mysite.settings shop/first.py"]
)
@pytest.mark.long_after_first
def test_the_first_test_has_only_the_tasks_of_migrations_that_it_runs_itself(project, command):
    """S31.5."""
    project.append("shop/migrations/0001_echo.py", MIGRATION)
    project.append("shop/first.py", FIRST)

    project.python(*command.split())


def test_a_script_with_the_argument_test_is_no_test_runner(project):
    project.append("send.py", "import mysite.wsgi, django.test, pytest_django" + EARLY)
    project.python("send.py", "test")

    assert [record.type for record in project.queue.get_tasks()] == ["shop.jobs.echo"]


def test_run_tasks_refuses_the_real_queue(project):
    done = project.shell("import durable_queue.django\nwith durable_queue.django.run_tasks(): pass", status=1)

    assert "run_tasks() is for tests" in done.stderr
