"""The programs of "Web frameworks" under uvicorn, gunicorn and the development servers."""

import os
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from durable_queue import TaskStatus
from tests.docs.pages import ROOT
from tests.docs.quiet import twice_without_warnings
from tests.helpers.platforms import needs_posix
from tests.helpers.waiting import until
from tests.integrations.web_frameworks.server import PATIENCE, edit, has_exited, serve

pytestmark = needs_posix


def serve_one_more(name, folder, **options):
    """Start a server again on the state that it has left, run one task, and stop it."""
    with serve(name, folder, workers=1, **options) as server:
        (folder / "down").unlink(missing_ok=True)
        until(server.queue.consumer)
        assert server.outcome(server.post("/reports?pages=1")).result == "1 pages"
        server.process.terminate()
        server.process.wait(PATIENCE)


@pytest.mark.parametrize("name", ["fastapi", "flask", "django", "django-gevent"])
@twice_without_warnings("web_fastapi.py", "web_flask.py", "web_django.py", "web_tasks.py", "web_gunicorn.py")
@pytest.mark.long_after_first
def test_every_worker_streams_and_cancels_and_a_killed_consumer_is_replaced(name, tmp_path):
    with serve(name, tmp_path) as server:
        assert server.request("POST", "/reports?pages=many")[0] == 422
        for worker in server.await_workers(2):
            task_id, _ = server.begin_task()
            events = server.follow(task_id, server.connect(worker))
            connection = server.connect(worker)
            assert server.request("POST", "/reports/unknown/cancel", connection)[0] == 404
            assert server.post(f"/reports/{task_id}/cancel", connection) is True
            assert list(events)[-1] == ["cancelled", None]

        task_id, consumer = server.begin_task()
        (standby,) = server.workers() - {consumer}
        events = server.follow(task_id, server.connect(standby))
        consumer.kill()
        until(lambda: has_exited(consumer))
        server.busy.unlink()
        assert list(events)[-1] == ["completed", "1 pages"]
    serve_one_more(name, tmp_path)


@pytest.mark.parametrize("name", ["fastapi", "flask"])
@twice_without_warnings("web_outage.py")
@pytest.mark.long_after_first
def test_a_worker_that_starts_during_an_outage_serves_logs_a_refusal_and_later_runs_tasks(name, tmp_path):
    with serve(name, tmp_path, workers=1, is_down=True) as server:
        (tmp_path / "down").rename(tmp_path / "refusing")
        until(lambda: "wrong password" in (tmp_path / "log").read_text())
        (tmp_path / "refusing").unlink()
        until(server.queue.consumer)
        assert server.outcome(server.post("/reports?pages=1")).result == "1 pages"
        server.process.terminate()
        server.process.wait(PATIENCE)
        assert server.queue.consumer() is None
    serve_one_more(name, tmp_path, is_down=True)


@pytest.mark.parametrize("name", ["fastapi", "flask"])
@pytest.mark.long_after_first
def test_sigterm_lets_a_task_finish_within_the_grace(name, tmp_path):
    with serve(name, tmp_path) as server:
        task_id, consumer = server.begin_task()
        (standby,) = server.await_workers(2) - {consumer}
        events = server.follow(task_id, server.connect(standby))
        server.process.terminate()
        assert set(events) <= {0, 1}
        until(lambda: has_exited(standby))
        server.busy.unlink()
        assert server.process.wait(PATIENCE) == 0
        assert server.queue.get_task(task_id).status is TaskStatus.COMPLETED
        assert server.calls() == [(task_id, consumer.pid)]


@pytest.mark.parametrize("name", ["fastapi", "django", "django-gevent"])
@pytest.mark.long_after_first
def test_sigterm_ends_open_streams_and_puts_a_long_task_back(name, tmp_path):
    with serve(name, tmp_path, grace=0.2) as server:
        task_id, _ = server.begin_task()
        streams = [server.follow(task_id, server.connect(worker)) for worker in server.await_workers(2)]
        server.process.terminate()
        for events in streams:
            assert set(events) <= {0, 1}
        assert server.process.wait(PATIENCE) == 0
        task = server.queue.get_task(task_id)
        assert (task.status, task.attempts) == (TaskStatus.PENDING, 0)


@pytest.mark.parametrize(
    ("name", "count", "reloads"), [("flask", 4, 10), ("django", 2, 2), ("fastapi", 2, 1)]
)
@pytest.mark.long
def test_reloads_under_load_fail_no_request_and_run_each_task_once(name, count, reloads, tmp_path):
    done = threading.Event()
    may_be_cancelled = {}

    def post(path):
        while True:
            try:
                return server.post(path)
            except ConnectionError:
                # A stopping uvicorn worker closes connections whose request it has not read yet.
                if name != "fastapi" or server.process.poll() is not None:
                    raise

    def load(cancels):
        while not done.wait(0.1):
            task_id = post("/reports?pages=1")
            may_be_cancelled[task_id] = cancels and post(f"/reports/{task_id}/cancel")

    def reload(old):
        server.process.send_signal(signal.SIGHUP)
        new = server.await_workers(count, replacing=old)
        pids = {worker.pid for worker in new}
        until(lambda: any(pid in pids for _, pid in server.calls()) or any(each.done() for each in clients))
        return new

    with serve(name, tmp_path, workers=count) as server, ThreadPoolExecutor(4) as pool:
        workers = server.await_workers(count)
        clients = [pool.submit(load, cancels) for cancels in (False, False, True, True)]
        try:
            for _ in range(reloads):
                workers |= reload(workers)
        finally:
            done.set()
        for client in clients:
            client.result()
        tasks = [server.outcome(task_id) for task_id in may_be_cancelled]
        server.process.terminate()
        assert server.process.wait(PATIENCE) == 0

        assert len(server.queue.get_tasks()) == len(tasks)
        calls = Counter(task_id for task_id, _ in server.calls())
        assert set(calls.values()) == {1}
        for task in tasks:
            if not (task.status is TaskStatus.CANCELLED and may_be_cancelled[task.id]):
                assert (task.status, task.attempts, calls[task.id]) == (TaskStatus.COMPLETED, 1, 1)
        print(f"{len(tasks)} tasks, {sum(may_be_cancelled.values())} cancellations")


@pytest.mark.parametrize(
    ("name", "module"),
    [("fastapi-dev", "web_fastapi.py"), ("flask-dev", "web_tasks.py"), ("django-dev", "web_tasks.py")],
)
@pytest.mark.long_after_first
def test_after_an_edit_the_new_code_runs_the_task(name, module, tmp_path):
    with serve(name, tmp_path, grace=0) as server:
        task_id, old = server.begin_task()
        assert old.pid != server.process.pid
        server.follow(task_id)
        edit(tmp_path / module, '} pages"', '} new pages"')
        # A reloader misses a change that precedes its first scan.
        until(lambda: old not in server.workers() or (tmp_path / module).touch())
        until(lambda: has_exited(old))
        server.busy.unlink()
        until(lambda: server.answers() and server.queue.get_task(task_id).status.is_terminal)
        assert server.outcome(task_id).result == "1 new pages"


def test_the_smallest_application_lists_its_reports_and_ends_at_ctrl_c(tmp_path):
    assert len((ROOT / "docs" / "examples" / "web_fastapi.py").read_text().splitlines()) < 100
    with serve("fastapi", tmp_path, workers=1, grace=0) as server:
        task_id, _ = server.begin_task()
        assert f'["{task_id}"].forEach(show)' in server.request("GET", "/")[1]
        server.follow(task_id)
        os.killpg(server.process.pid, signal.SIGINT)
        assert server.process.wait(PATIENCE) == 0
        assert server.queue.get_task(task_id).status is TaskStatus.PENDING
