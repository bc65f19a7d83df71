"""The worker under real servers."""

import os
import signal
import sys
from contextlib import closing

import pytest

from durable_queue import TaskStatus
from tests.django.project import SERVERS
from tests.helpers.waiting import DEADLINE, until
from tests.integrations.web_frameworks.server import edit
from tests.postgres.server import Server

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the servers and their signals need Linux")


def started(project, count):
    """Wait until tasks have started so often, and return the process of the last start."""
    return int(until(lambda: project.lines("started"), lambda lines: len(lines) == count)[-1])


@pytest.mark.parametrize(
    ("name", "database"),
    [
        *((name, "file") for name in SERVERS),
        *((name, "postgres") for name in ("gunicorn --preload", "uvicorn", "uwsgi")),
    ],
)
@pytest.mark.long
def test_a_task_runs_without_a_request_and_after_a_kill_and_finishes_at_a_stop(project, name):
    """S31.4."""
    task_id = project.value("jobs.work_until_stop.enqueue().id")
    with project.serve(name):
        started(project, 1)
    with project.serve(name) as server:
        has_parent = name not in ("runserver --noreload", "uvicorn", "run_tasks")
        assert (started(project, 2) != server.process.pid) is has_parent
        server.stop(by_ctrl_c=name == "runserver")
        record = project.queue.get_task(task_id)

    assert (record.status, record.result, record.interruptions) == (TaskStatus.COMPLETED, "finished", 1)
    assert "Traceback" not in project.log()


@pytest.mark.parametrize("name", ["gunicorn --preload", "uwsgi"])
@pytest.mark.long_after_first
def test_workers_take_over_and_reload_although_the_master_has_used_the_queue(project, name):
    """S31.4."""
    edit(
        project.folder / "mysite/wsgi.py",
        "import with_worker",
        "import get_queue, with_worker; get_queue().counts()",
    )
    task_id = project.value("jobs.work_until_stop.enqueue().id")
    with project.serve(name) as server:
        os.kill(started(project, 1), signal.SIGKILL)
        started(project, 2)
        server.process.send_signal(signal.SIGHUP)

        assert project.outcome(task_id).result == "finished"
        assert project.outcome(project.value("jobs.count_elsewhere.enqueue().id")).result[0] == 0
    # uWSGI replaces a worker that has crashed, so only its log tells.
    assert "Segmentation Fault" not in project.log()
    assert "killed by signal 11" not in project.log()


@pytest.mark.long
def test_a_task_that_outlasts_the_grace_runs_again_and_does_not_count_as_a_crash(project):
    project.configure("OPTIONS['stop_grace'] = 0.1")
    task_id = project.value("jobs.hang.enqueue().id")
    with project.serve("run_tasks") as server:
        started(project, 1)
        assert server.stop() == 0
    with project.serve("run_tasks"):
        started(project, 2)

    assert f"task {task_id!r} is interrupted by the stop" in project.log()
    assert project.queue.get_task(task_id).interruptions == 0


@pytest.mark.long
def test_an_edit_and_a_second_ctrl_c_do_not_wait_for_a_task(project):
    """S31.4."""
    project.configure("OPTIONS['stop_grace'] = 600")
    project.shell("jobs.hang.enqueue()")

    def edit_and_look():
        # The reloader misses an edit before its first look at the file.
        (project.folder / "shop/views.py").touch()
        return "changed, reloading" in project.log()

    with project.serve("runserver") as server:
        started(project, 1)
        until(edit_and_look)
        started(project, 2)
        os.killpg(server.process.pid, signal.SIGINT)
        until(lambda: "A second Ctrl+C" in project.log())

        assert server.stop(by_ctrl_c=True) == 0


@pytest.mark.parametrize("database", ["postgres"])
@pytest.mark.long
def test_long_tasks_leave_the_pool_of_connections_to_the_requests(project):
    """S31.9."""
    project.configure("DATABASES['default']['OPTIONS']['pool'] = True")
    project.shell("for _ in range(4): jobs.hang.enqueue()")
    with project.serve("uvicorn") as server:
        started(project, 4)
        until(server.answers)

        assert server.request("/sign-up", name="ada", email="ada@example.com") == 201


@pytest.mark.long
def test_a_site_that_boots_while_postgres_is_down_runs_its_tasks_later(project):
    """S31.4."""
    # Otherwise the queue's own patience would cover the outage.
    project.configure("import durable_queue._core.engine.lifecycle.server_wait as wait; wait.PATIENCE = 0")
    with Server() as postgres:
        project.use_postgres(postgres, "postgres")
        project.manage("migrate")
        task_id = project.value("jobs.count_async.enqueue().id")
        postgres.stop()
        with project.serve("gunicorn --preload") as server, closing(project.queue):
            until(server.answers)
            until(lambda: project.log().count("cannot run tasks, and keeps trying") >= 2)
            postgres.start()

            assert project.outcome(task_id).result == 0
            assert [one.task_type for one in project.queue.schedules()] == ["shop.tasks.clear_sessions"]


def test_an_import_starts_no_worker_and_under_another_server_the_first_request_does(project):
    """S31.4."""
    project.shell("""
        import threading, wsgiref.util, gunicorn.arbiter, mysite.asgi, mysite.wsgi
        assert threading.active_count() == 1
        result = jobs.echo.enqueue()
        wsgiref.util.setup_testing_defaults(request := {})
        mysite.wsgi.application(request, lambda *_: None).close()
        assert get_queue().result(result.id) == [[], {}]
    """)


def test_an_application_keeps_its_own_lifespan(project):
    project.append(
        "mysite/asgi.py",
        """
        import contextlib, starlette.applications
        from durable_queue.django import get_queue

        @contextlib.asynccontextmanager
        async def lifespan(_):
            print("begins while", get_queue().run_state.value)
            yield
            print("ends while", get_queue().run_state.value)

        application = with_worker(starlette.applications.Starlette(lifespan=lifespan))
        """,
    )
    with project.serve("uvicorn") as server:
        assert project.outcome(project.value("jobs.echo.enqueue().id")).result == [[], {}]
        server.stop()

    assert [line for line in project.lines("log") if "while" in line] == [
        "begins while idle",
        "ends while idle",
    ]


@pytest.mark.parametrize("name", ["gunicorn", "uvicorn"])
def test_a_wrong_option_keeps_the_server_from_starting(project, name):
    project.configure("OPTIONS['slots'] = 8")
    with project.serve(name) as server:
        assert server.process.wait(DEADLINE) != 0

    assert "TASKS has the unknown option 'slots'" in project.log()
