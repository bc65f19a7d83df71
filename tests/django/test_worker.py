"""What a real worker runs: options, stored names, processes, schedules and signals."""

import sys
from datetime import UTC, datetime, timedelta

import pytest

from durable_queue import BlockingQueue, FakeQueueClock, TaskGraph, TaskStatus, task
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.waiting import until
from tests.integrations.web_frameworks.server import edit

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the worker is ended with its process group")


def test_a_task_outside_tasks_py_has_its_options(project):
    """S31.3."""
    calls = "jobs.fetch.enqueue(1), jobs.fetch.enqueue(2, host='a'), jobs.fetch.enqueue(3, 'b')"
    first, second, third = project.value(f"[result.id for result in ({calls})]")
    with project.serve("run_tasks"):
        assert {project.outcome(one).status for one in (first, third)} == {TaskStatus.COMPLETED}

    assert project.queue.get_task(second).status is TaskStatus.PENDING


def test_a_shared_limit_and_the_defaults_hold_for_a_task_that_the_worker_has_not_met(project):
    """S31.3, S31.8."""
    project.configure("OPTIONS['defaults'] = {'timeout': 0.01}")
    project.append("shop/jobs.py", "@task\nasync def sleep(host): await asyncio.sleep(600)")
    project.append(
        "shop/tasks.py",
        """
        from durable_queue.django import get_queue
        from shop import jobs

        hourly = durable_queue.RateLimit(1, per=3600)
        get_queue().add_rate_limit("hosts", hourly, types=[jobs.sleep], key_of=lambda call: call.args[0])
        """,
    )
    first, second, third = project.value("[jobs.sleep.enqueue(host).id for host in 'aab']")
    with project.serve("run_tasks"):
        assert {project.outcome(one).last_failure.error_type for one in (first, third)} == {
            "TaskTimeoutError"
        }

    assert project.queue.get_task(second).status is TaskStatus.PENDING


def test_a_default_limit_counts_for_each_function(project):
    """S31.3."""
    project.configure(
        "from durable_queue import RateLimit; "
        "OPTIONS['defaults'] = {'rate_limit': [RateLimit(5, per=1), RateLimit(1, per=3600)]}"
    )
    first, second, other = project.value(
        "[one.enqueue('ada').id for one in (jobs.echo, jobs.echo, jobs.add_user)]"
    )
    with project.serve("run_tasks"):
        assert {project.outcome(one).status for one in (first, other)} == {TaskStatus.COMPLETED}

    assert project.queue.get_task(second).status is TaskStatus.PENDING


LINKS = """
from django.tasks import task
from django.tasks.signals import task_finished
from django.urls import get_script_prefix
from durable_queue import TaskContext
from shop.jobs import note

AT_IMPORT = get_script_prefix()
task_finished.connect(lambda **_: note("finished", get_script_prefix()), weak=False)

@task
def plain():
    context = TaskContext.current()
    return [AT_IMPORT, get_script_prefix(), context.call(context.step("link", get_script_prefix))]

@task
async def awaited():
    return [get_script_prefix()]
"""
OWN_LINKS = """
from asgiref.sync import sync_to_async
from django.urls import get_script_prefix

@durable_queue.task
async def links() -> list[str]:
    step = durable_queue.TaskContext.current().step
    return [get_script_prefix(), await step("link", sync_to_async(get_script_prefix))]
"""


@pytest.mark.long
def test_the_script_prefix_holds_in_tasks_imports_and_receivers(project):
    """S31.3."""
    project.configure("FORCE_SCRIPT_NAME = '/shop'")
    project.append("shop/links.py", LINKS)
    project.append("shop/tasks.py", OWN_LINKS)
    ids = project.shell("""
        from shop import links
        print(links.plain.enqueue().id, links.awaited.enqueue().id, enqueue(tasks.links.bind()))
    """).stdout.split()
    with project.serve("run_tasks"):
        assert [set(project.outcome(one).result) for one in ids] == [{"/shop/"}] * 3
        assert until(lambda: project.lines("finished"))[0] == "/shop/"


def test_a_stored_name_leads_only_to_a_django_task(project):
    """S31.3."""
    project.append("shop/broken.py", "import not_installed")
    project.append("shop/earlier.py", "from shop.jobs import echo as old_name")
    refused = [
        "shop.jobs.plain",
        "shop.tasks.count_users",
        "shop.gone.task",
        "shop.broken.task",
        ".x",
        "plain",
    ]
    for name in [*refused, "shop.earlier.old_name"]:
        project.queue.register(function := task(lambda args, kwargs: None, type=name))
        last = project.queue.enqueue(function.bind([], {}))
    with project.serve("run_tasks"):
        assert project.outcome(last).result == [[], {}]

    assert [record.type for record in project.queue.get_tasks(only_held=True)] == refused
    assert project.log().count("Traceback") == project.log().count("No module named 'not_installed'") == 1


@pytest.mark.long
def test_a_process_of_the_pool_has_django(project):
    """S31.9."""
    ids = project.value(
        "[enqueue(tasks.count_users_elsewhere.bind()), "
        "*(jobs.count_elsewhere.enqueue(error).id for error in (None, 'exit', 'none left'))]"
    )
    with project.serve("run_tasks") as server:
        own, of_django, *failed = map(project.outcome, ids)

    assert own.result[0] == of_django.result[0] == 0
    assert server.process.pid not in (own.result[1], of_django.result[1])
    assert [one.last_failure.error_class for one in failed] == [
        "builtins.SystemExit",
        "shop.jobs.OutOfStockError",
    ]


@pytest.mark.parametrize("database", ["postgres"])
def test_tasks_and_receivers_leave_no_connection_open_and_a_failure_is_logged(project, postgres):
    """S31.9, S31.11."""
    project.configure("DEBUG = False; DATABASES['default']['OPTIONS']['pool'] = True")
    project.append(
        "shop/tasks.py",
        """
        from django.db.backends.signals import connection_created
        from django.dispatch import receiver
        from django.tasks.signals import task_finished
        from shop.jobs import note

        kept = []

        @receiver(connection_created)
        def mark(connection, **_):
            kept.append(connection)  # or the end of its thread would close it
            connection.cursor().execute("SET application_name = 'of a task'")

        @receiver(task_finished)
        def finished(task_result, **_):
            User.objects.count()
            task_result.refresh()
            note("finished", f"{task_result.task.name} {task_result.status}")
        """,
    )
    ids = project.value(
        "[jobs.leave.enqueue('exit').id, jobs.add_user.enqueue('ada').id, jobs.count_async.enqueue().id, "
        "enqueue(tasks.count_users_async.bind())]"
    )
    with project.serve("run_tasks"):
        assert [project.outcome(one).status.value for one in ids] == ["failed", *["completed"] * 3]
        finished = until(lambda: project.lines("finished"), lambda lines: len(lines) == 3)
        until(
            lambda: (
                not postgres.execute("SELECT 1 FROM pg_stat_activity WHERE application_name = 'of a task'")
            )
        )

    assert sorted(finished) == ["add_user SUCCESSFUL", "count_async SUCCESSFUL", "leave FAILED"]
    assert 'sys.exit("enough")' in project.log()


def test_the_stored_schedules_follow_the_code(project):
    """S31.7."""
    imports = "from django.tasks import task\nfrom durable_queue.django import options\n"
    for module in "views", "jobs":
        project.append(f"shop/{module}.py", f"{imports}@task\n@options(every=0.2)\ndef tick(): pass")
    project.append("shop/tasks.py", "@durable_queue.task\n@options(every=3600)\ndef tidy(): pass")
    # The checks do not see this module, and its mistake must not stop the other tasks.
    project.append("shop/jobs.py", "@task\n@options(cron='0 3 * * *', timezone='Nowhere')\ndef lost(): pass")
    project.shell(
        "get_queue().schedule('by hand', tasks.count_users.bind(), every=3600); jobs.echo.enqueue()"
    )

    def runs(module):
        return len(project.queue.get_tasks(type=f"shop.{module}.tick", status=TaskStatus.COMPLETED))

    def schedules():
        return {one.name.removeprefix("django:shop."): one for one in project.queue.schedules()}

    with project.serve("run_tasks") as server:
        until(lambda: runs("views") and runs("jobs"))
        server.stop()
    before, of_views, of_jobs = schedules(), runs("views"), runs("jobs")
    assert before.keys() == {"by hand", "tasks.clear_sessions", "tasks.tidy", "views.tick", "jobs.tick"}
    assert before["tasks.clear_sessions"].next_at.hour == 18  # 03:00 in Tokyo

    edit(project.folder / "shop/views.py", "@options(every=0.2)\n", "")
    edit(project.folder / "shop/tasks.py", "def clear_sessions", "def sweep")
    with project.serve("run_tasks"):
        until(lambda: runs("jobs") > of_jobs + 1)

    assert schedules().keys() == {"by hand", "tasks.sweep", "tasks.tidy", "jobs.tick"}
    assert schedules()["tasks.tidy"] == before["tasks.tidy"]
    assert runs("views") == of_views
    assert "the schedule of shop.jobs.lost could not be updated" in project.log()


@pytest.mark.parametrize("is_default", [True, False])
def test_only_a_retention_of_the_user_frees_keys(project, is_default):
    """S31.13."""
    if not is_default:
        project.configure("import datetime; OPTIONS['retention'] = datetime.timedelta(days=7)")
    function = task(lambda: None, type="earlier")
    storage = SqliteQueueStorage(project.folder / "queue.sqlite3")
    clock = FakeQueueClock(datetime.now(UTC) - timedelta(days=8))
    with BlockingQueue(storage, tasks=[function], clock=clock) as last_week:
        keyed = last_week.enqueue(function.bind(), key="invoice 7")
        graph = TaskGraph()
        graph.add(function.bind(), name="only")
        node = last_week.enqueue_graph(graph, key="edition 7")["only"]
        plain = last_week.enqueue(function.bind())
        last_week.wait_all([keyed, node, plain])

    with project.serve("run_tasks"):
        until(lambda: project.queue.get_task(plain) is None)

    assert [project.queue.get_task(one) is not None for one in (keyed, node)] == [is_default] * 2


def test_in_development_an_enqueue_warns_once_if_no_worker_runs(project):
    twice = "jobs.echo.enqueue(); jobs.echo.enqueue()"
    assert project.shell(twice).stderr.count("no worker is running") == 1
    with project.serve("run_tasks"):
        until(project.queue.consumer)
        assert project.shell(twice).stderr == ""
