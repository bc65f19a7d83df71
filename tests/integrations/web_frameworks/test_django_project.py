"""The recipe for Django that the guide of 0.5.0 had, in a project from `startproject`."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from durable_queue import BlockingQueue, TaskStatus
from durable_queue_sqlite import SqliteQueueStorage
from tests.docs.pages import ROOT

URLS = """
from .views import sign_up
urlpatterns.append(path("sign-up", sign_up))
"""
# This is imported before Django sets up its tests.
MODELS = """
from .background import get_queue

queue_of_signals = get_queue()
"""
# What the guide says in words, and tests that know nothing of the queue.
MORE_TESTS = """
from unittest import mock

from django.contrib.auth.models import User
from django.db import connections
from django.test import TestCase

from .models import queue_of_signals
from .tasks import welcome


class Forgetful(TransactionTestCase):
    def test_it_leaves_a_task_behind(self):
        self.client.post("/sign-up", {"name": "bo", "email": "bo@example.com"})
        assert get_queue().get_tasks(type=welcome)
        assert mail.outbox == []
        queue_of_signals.enqueue(welcome.bind(1))


class Later(SignUpTest):
    def test_the_connection_of_a_task_is_closed(self):
        with mock.patch.object(type(connections["default"]), "close") as close:
            self.test_a_new_user_gets_a_mail()
        close.assert_called_once()


class WithoutCommits(TestCase):
    def test_the_function_itself_works(self):
        welcome(User.objects.create_user("cy", "cy@example.com").pk)
        assert len(mail.outbox) == 1
"""
ENQUEUE = """
from django.contrib.auth.models import User
from mysite.background import get_queue
from mysite.tasks import welcome

get_queue().enqueue(welcome.bind(User.objects.create_user("di", "di@example.com").pk))
"""
SERVE = """
from wsgiref.util import setup_testing_defaults

from django.core import mail
from mysite.wsgi import application
from mysite.background import get_queue

mail.EmailMessage.send = lambda message, *args, **kwargs: print(*message.to)
setup_testing_defaults(request := {})
application(request, lambda *_: None).close()
get_queue().drain(timeout=60)
print(*(schedule.name for schedule in get_queue().schedules()))
"""


def python(folder, *words):
    env = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, *words], cwd=folder, env=env, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
    return done


@pytest.fixture
def project(tmp_path):
    python(tmp_path, "-m", "django", "startproject", "mysite", ".")
    recipe = Path(__file__).with_name("mysite").glob("*.py")
    texts = [(f"mysite/{file.name}", file.read_text()) for file in recipe]
    texts += [("mysite/settings.py", 'INSTALLED_APPS.append("mysite")'), ("mysite/models.py", MODELS)]
    for name, text in [*texts, ("mysite/urls.py", URLS), ("mysite/tests.py", MORE_TESTS)]:
        with (tmp_path / name).open("a") as file:
            file.write(text)
    return tmp_path


def queue_files(project):
    return {file.name: file.read_bytes() for file in project.glob("queue.db*")}


@pytest.mark.long
def test_only_the_server_runs_the_real_queue_and_tests_do_not_touch_it(project):
    python(project, "manage.py", "migrate")
    assert queue_files(project) == {}
    python(project, "manage.py", "shell", "-c", ENQUEUE)
    before = queue_files(project)

    assert "Ran 5 tests" in python(project, "manage.py", "test").stderr

    assert queue_files(project) == before
    with closing(BlockingQueue(SqliteQueueStorage(project / "queue.db"))) as queue:
        assert [record.status for record in queue.get_tasks()] == [TaskStatus.PENDING]
    assert python(project, "-c", SERVE).stdout == "di@example.com\nsessions\n"
