"""Run the guide's site with an installed package: ``python -m tests.django.installed PYTHON``."""

import sys
import tempfile
from contextlib import closing
from pathlib import Path

from tests.django.project import Project
from tests.helpers.waiting import until

DASHBOARD = """
import durable_queue, django.test
assert "site-packages" in durable_queue.__file__
client = django.test.Client(SERVER_NAME="127.0.0.1")
client.force_login(User.objects.create_superuser("root"))
assert "clear_sessions" in client.get("/admin/queue/schedules").text
assert client.get("/admin/queue/static/page.css").status_code == 200
"""


def main(python):
    with tempfile.TemporaryDirectory() as folder, closing((project := Project(Path(folder), python)).queue):
        project.create()
        assert "Ran 1 test" in project.manage("test").stderr
        assert "run_tasks" in project.manage("help").stdout
        with project.serve("runserver") as server:
            until(server.answers)
            assert server.request("/sign-up", name="ada", email="ada@example.com") == 201
            assert until(lambda: project.lines("mails")) == ["ada@example.com"]
            project.shell(DASHBOARD)


if __name__ == "__main__":
    main(sys.argv[1])
