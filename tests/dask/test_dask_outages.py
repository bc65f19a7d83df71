"""A cluster that cannot run its calls, by each way to ask (S15.4, S15.7)."""

from durable_queue.dask import DaskRunner
from tests.command.operate.conftest import cli, folder, service  # noqa: F401 - fixtures
from tests.command.operate.obstacles import Truth, assert_told
from tests.command.operate.support import DEADLINE, FUTURE
from tests.dask.conftest import cuts_connections
from tests.dask.jobs import Job, work
from tests.helpers.waiting import until

pytestmark = cuts_connections


def test_an_outage_is_told_while_it_lasts(servers, service, cli, tmp_path):  # noqa: F811
    def outage():
        return getattr(service.consumer().outage, "description", "")

    job = Job(str(tmp_path))
    servers.start(0)
    service.register(Job, work, run_in=DaskRunner(servers.address), max_concurrent=1)
    service.start()
    sent = service.enqueue(job, group="g")
    until(lambda: "has no workers" in outage())
    assert_told(Truth(sent, "has no workers", is_stuck=True, is_overdue=True), service, cli)
    assert "has no workers" in cli("check q.db --max-age 1h").out
    behind = [service.enqueue(job), service.enqueue(job, depends_on=[sent])]
    for task_id in behind:
        assert "has no workers" in cli(f"why q.db {task_id}").out
    assert "workers" not in service.explain(service.enqueue(job, run_at=FUTURE)).sentence

    servers.start(1)
    service.wait_all([sent, *behind], timeout=DEADLINE)
    until(lambda: not outage())
    assert service.health().durations["job"].attempts == 3
    assert "Nothing is stuck" in cli("why q.db").out

    servers.kill_worker()
    sent = service.enqueue(job, group="g")
    until(lambda: "has no workers" in outage())
    servers.kill_all()
    until(lambda: "does not answer" in outage())
    assert_told(Truth(sent, "does not answer", is_stuck=True, is_overdue=True), service, cli)
    service.cancel(sent)
    until(lambda: not outage())
