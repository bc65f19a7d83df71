"""The dashboard behind the admin's login, in a real browser."""

import sys

import pytest

from tests.helpers.waiting import until
from tests.web.browser import Browser

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the browser is set up for Linux")


@pytest.mark.parametrize(("name", "database"), [("gunicorn", "shared"), ("uvicorn", "postgres")])
@pytest.mark.long_after_first
def test_a_superuser_logs_in_and_retries_a_task(project, name):
    """S31.6."""
    project.configure("""
        DATABASES["default"]["ATOMIC_REQUESTS"] = True
        MIDDLEWARE += ["django.contrib.auth.middleware.LoginRequiredMiddleware"]
    """)
    project.shell(
        "User.objects.create_superuser('ada', password='secret'); User.objects.create(username='bo')"
    )
    task_id = project.value("jobs.add_user.enqueue('bo').id")
    with project.serve(name) as server, Browser() as browser:
        until(server.answers)
        browser.get(f"http://127.0.0.1:{server.port}/admin/queue/")
        browser.find_element("name", "username").send_keys("ada")
        browser.find_element("name", "password").send_keys("secret\n")
        browser.see("main", "IntegrityError")
        project.shell("User.objects.filter(username='bo').delete()")

        browser.get(f"http://127.0.0.1:{server.port}/admin/queue/task?id={task_id}")
        browser.click("form[action*='verb=retry'] button")

        browser.see("main", "completed")
        assert project.outcome(task_id).status.value == "completed"
        assert [
            one for one in browser.get_log("browser") if f"{server.port}/admin/queue/" in one["message"]
        ] == []
