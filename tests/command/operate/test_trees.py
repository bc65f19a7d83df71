"""The commands on tasks with children or inputs; they know none of these functions."""

import asyncio
import threading
from collections import Counter

import pytest

from durable_queue import StoredTask, task
from tests.command.operate import support
from tests.command.operate.support import DEADLINE, FUTURE, states, store
from tests.helpers.lost_outputs import delete_completed
from tests.helpers.platforms import IS_WINDOWS
from tests.helpers.waiting import until

pytestmark = pytest.mark.medium

KEY = "https://secret.example/"


class Site:
    """A crawler whose pages in `broken` fail, and whose pages in `slow` stay unfinished."""

    def __init__(self, queue):
        self.queue, self.broken, self.slow, self.calls = queue, set(), set(), Counter()

        @task
        async def fetch(page: int) -> int:
            self.calls[page] += 1
            if page in self.broken:
                raise OSError
            return 1

        @task
        async def total(pages: list[int]) -> int:
            self.calls["total"] += 1
            return sum(pages)

        def join(size, tolerant):
            calls = [
                fetch.bind(n).options(name=f"page {n}", run_at=FUTURE if n in self.slow else None)
                for n in range(size)
            ]
            return total.bind([one.output_or(0) if tolerant else one.output for one in calls])

        @task
        async def crawl(size: int, tolerant: bool) -> int:
            self.calls["crawl"] += 1
            return join(size, tolerant).output

        self._crawl, self._join = crawl, join
        for function in (fetch, total, crawl):
            queue.register(function)

    def crawl(self, size, *, broken=(), slow=(), tolerant=False, as_inputs=False):
        """Run until only the slow pages are left, stop, and return the id of the root."""
        self.broken, self.slow = set(broken), set(slow)
        root = self.queue.enqueue((self._join if as_inputs else self._crawl.bind)(size, tolerant), key=KEY)
        self.queue.start()
        self.queue.drain()
        self.queue.stop()
        self.broken = set()
        self.calls.clear()
        return root

    def result(self, root):
        self.queue.start()
        return self.queue.result(root, timeout=DEADLINE)


@pytest.fixture
def site(service):
    return Site(service)


@pytest.mark.slow
@pytest.mark.parametrize("is_live", [True, False])
def test_one_retry_of_the_root_repairs_one_failed_leaf_of_a_thousand(cli, site, is_live):
    """S15.10, S15.11, S23.6."""
    root = site.crawl(1000, broken=[617])
    if is_live:
        site.queue.start()
    why = cli(f"why q.db {KEY}")
    assert "because of page 617, which failed" in why.out
    assert "Its children: 999 completed, 1 failed, 1 cancelled." in why.out
    assert (why.status, why.advice) == (1, f"retry q.db {root}")
    assert "3 tasks will run" in cli(why.advice).out
    assert (site.queue.result(root, timeout=DEADLINE) if is_live else site.result(root)) == 1000
    assert site.calls == {617: 1, "total": 1}


def test_the_progress_of_a_parent_counts_the_inputs_of_its_outputs(cli, site):
    """S15.10."""
    site.crawl(36, slow=range(10))
    for line in (
        f"why q.db {KEY}",
        f"show q.db crawl:{KEY}",
        "list q.db",
        "list q.db --limit 2",
        "graph q.db",
    ):
        assert "for 11 of 37 children" in cli(line).out, line
    assert "26 of 38" in cli(f"watch q.db {KEY} --once").out
    assert "\nparent " in cli("show q.db 'page 3'").out


def test_the_inputs_of_an_enqueued_call_are_counted_like_children(cli, site):
    """S15.10."""
    site.crawl(36, slow=range(10), as_inputs=True)
    for line in (f"why q.db {KEY}", f"show q.db {KEY}", "list q.db", "list q.db --status pending"):
        assert "for 10 of 36 inputs" in " ".join(cli(line).out.split()), line
    assert "26 of 37" in cli(f"watch q.db {KEY} --once").out
    assert "\ninput of " in cli("show q.db 'page 3'").out


@pytest.mark.parametrize("as_inputs", [False, True])
def test_a_held_tree_is_told_in_a_few_lines_and_released_by_its_root(cli, site, as_inputs):
    """S14.7."""
    root = site.crawl(60, slow=range(50), as_inputs=as_inputs)
    for line in (f"cancel q.db {root} -n", f"hold q.db {root} -n", f"hold q.db {root}"):
        done = cli(line)
        assert (done.status, done.err, len(done.lines) <= 4) == (0, "", True), line
        assert "50 of type fetch" in done.out
    assert set(states().values()) == {"held", "completed"}
    assert {cli(f"why q.db {name}").advice for name in (root, "'page 1'", "")} == {f"release q.db {root}"}
    cli("hold q.db 'page 7'")
    quoted = '"7"' if IS_WINDOWS else "'7'"
    assert set(cli(f"why q.db {root}").advice.replace("page 7", "7").split()[2:]) == {root, quoted}
    done = cli("release q.db --all")
    assert (done.status, f"released {51 if as_inputs else 52} tasks" in done.out) == (0, True)
    assert "held" not in states().values()


@pytest.mark.parametrize("as_inputs", [False, True])
def test_the_tree_of_a_task_that_has_ended_is_held_and_released(cli, site, as_inputs):
    """S14.7."""
    root = site.crawl(30, broken=[0], slow=range(1, 30), as_inputs=as_inputs)
    assert [cli(f"hold q.db {root}").status for _ in range(2)] == [0, 0]
    assert cli(f"retry q.db {root}").advice == f"release q.db {root}"
    assert "released 29 tasks" in cli(f"release q.db {root}").out


def test_what_an_ended_task_has_spawned_is_released_with_it(cli):
    spawns = [support.task(name, held=True, held_with_owner=True) for name in "ab"]
    store(
        support.task("done", "completed", held=True),
        support.task("first", "completed", held=True, held_spawns=frozenset({"id-a", "id-b"})),
        *spawns,
    )
    assert cli("why q.db a").advice == "release q.db first"
    for line in ("hold q.db first", "release q.db --all -n", "release q.db first"):
        assert cli(line).status == 0, line
    assert (states()["a"], states()["b"]) == ("pending", "pending")
    assert cli("release q.db first").status == 1


def test_a_running_task_is_interrupted_even_if_it_is_held_already(cli, service):
    began = threading.Event()

    @task
    async def endless() -> None:
        began.set()
        await asyncio.Event().wait()

    service.register(endless)
    task_id = service.enqueue(endless.bind())
    service.start()
    until(began.is_set)
    assert "running, then held" in cli(f"hold q.db {task_id}").out
    assert (
        cli(f"hold q.db {task_id} --interrupt").lines[-1]
        == "held 0 tasks; 1 is running and was asked to stop"
    )
    until(lambda: service.get_task(task_id), lambda one: (one.status.value, one.attempts) == ("pending", 0))


def test_a_task_that_must_not_run_twice_is_not_said_to_be_interrupted(cli, service):
    began, may_end = threading.Event(), threading.Event()

    @task(rerun_interrupted=False)
    def charge() -> None:
        began.set()
        may_end.wait(DEADLINE.total_seconds())

    service.register(charge)
    task_id = service.enqueue(charge.bind())
    service.start()
    until(began.is_set)

    said = cli(f"hold q.db {task_id} --interrupt").out
    may_end.set()

    assert ("running, then held" in said, "asked to stop" in said) == (True, False)


def test_keys_are_confidential_and_a_template_is_no_result(cli, site):
    root = site.crawl(2, slow=[0])
    for line in ("export q.db", "list q.db --json", f"show q.db {root}", "why q.db"):
        assert not any(word in cli(line).out for word in ("secret", "$outputs")), line
    assert KEY in cli(f"show q.db {root} --payload").out
    for line in (f"show q.db {root}", "list q.db", "export q.db --format csv"):
        assert not any("$outputs" in row and "crawl" in row for row in cli(f"{line} --payload").lines)
    assert "\nresult" not in cli(f"show q.db {root} --payload").out
    assert '{"pages":["<output of ' in cli("list q.db --payload").out
    [record] = cli(f"show q.db {root} --payload --json").objects
    assert record["result"] is None
    assert "$outputs" in record["resultTemplate"]


def test_an_export_is_read_back_whole_also_with_a_parent_that_waits(cli, site):
    site.crawl(2, slow=[0])

    exported = map(StoredTask.from_json, cli("export q.db --payload").objects)

    assert list(exported) == site.queue.get_tasks()


def test_a_note_names_only_what_is_left_of_many_dependencies(cli, monkeypatch):
    parts = [support.task(f"part{n}", "failed" if n == 70 else "completed") for n in range(80)]
    store(*parts, support.task("total", "cancelled", needs=[one.name for one in parts], cause="part70"))

    assert "-> waits for part70" in cli("retry q.db --failed").out
    assert "needs part70" in cli("list q.db --status waiting").out
    monkeypatch.setattr("durable_queue._command.operate.output.MAX_CHILDREN", 60)
    assert "what is left of its dependencies (80 in all)" in cli("list q.db --status waiting").out


@pytest.mark.parametrize("as_inputs", [False, True])
def test_the_advice_for_a_leaf_repairs_its_siblings_too(cli, site, as_inputs):
    """S15.11."""
    root = site.crawl(8, broken=range(5), as_inputs=as_inputs)
    assert {cli(f"why q.db {name}").advice for name in (root, "'page 4'", "")} == {f"retry q.db {root}"}
    cli(f"retry q.db {root}")
    assert site.result(root) == 8


def test_a_tolerated_failure_is_told_but_is_not_stuck(cli, site):
    """S15.10."""
    root = site.crawl(4, broken=[1], tolerant=True)
    site.queue.start()
    assert "Its children: 4 completed, 1 failed." in cli(f"why q.db {root}").out
    why = cli("why q.db")
    assert (why.status, "That is tolerated" in why.out) == (0, True)
    assert cli(f"watch q.db {root}").status == 0


def test_after_a_purge_a_retry_repeats_no_finished_page(cli, site):
    """S6.4."""
    root = site.crawl(3, broken=[0])
    cli("purge q.db --older-than 0")
    assert cli(f"retry q.db {root}").status == 0
    assert (site.result(root), site.calls) == (3, {0: 1, "total": 1})


def test_once_outputs_are_deleted_the_advice_is_a_fresh_retry(cli, site):
    """S15.11."""
    root = site.crawl(8, broken=range(5))
    delete_completed(site.queue)
    assert "--fresh" in cli(f"retry q.db {root}").err
    advice = f"retry q.db {root} --fresh"
    assert {cli(f"why q.db {name}").advice for name in (root, "'page 1'", "")} == {advice}
    assert cli(f"{advice} --dry-run").lines[1:] == ["would retry 1 task"]
    assert cli(advice).status == 0
    assert site.result(root) == 8


def test_cancel_of_a_failed_parent_reports_its_descendants(cli, site):
    root = site.crawl(4, broken=[0], slow=[1, 2])
    assert cli(f"retry q.db {root} --fresh -n").lines[-1] == "would retry 1 task"
    done = cli(f"cancel q.db {root}")
    assert (done.status, done.lines[-1], done.err) == (0, "cancelled 2 tasks", "")
    assert states()["page 2"] == "cancelled"
    assert cli(f"cancel q.db {root}").status == 1


def test_a_ring_of_stored_edges_is_drawn_and_explained(cli):
    store(support.task("a", "cancelled", cause="b"), support.task("b", "cancelled", cause="a"))
    assert len(cli("graph q.db a").lines) == 2
    assert cli("why q.db a").status == 1


def test_a_held_leaf_beyond_the_nearest_tasks_is_released(cli, site, monkeypatch):
    monkeypatch.setattr("durable_queue._operator.holds.NEAREST", 1)
    root = site.crawl(2, slow=[1])
    cli("hold q.db 'page 1'")
    assert cli(f"why q.db {root}").advice.startswith("release q.db")
