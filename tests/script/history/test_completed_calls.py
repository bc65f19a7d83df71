"""Until a run has returned, a completed call without a cache is not repeated."""

import itertools
import sys
import threading
from contextlib import closing, nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from durable_queue import (
    BlockingQueue,
    FakeQueueClock,
    ManualGate,
    MemoryQueueStorage,
    RateLimit,
    RetryPolicy,
    TaskCancelledError,
    TaskContext,
    TaskFailedError,
    TaskStatus,
    batched,
    run,
    task,
)
from durable_queue.encryption import Keys, new_key
from durable_queue_sqlite import SqliteQueueStorage
from tests.helpers.waiting import until
from tests.script import world
from tests.script.functions import each, join, sentence, spawner, upper, with_step
from tests.script.history.starts import fail

pytestmark = pytest.mark.medium

numbers = itertools.count()


def test_only_the_root_and_the_failed_call_run_again(store, capsys, caplog):
    """S30.2, S30.3, S30.13: the progress does not count the history, and the log has no parked task."""
    fail(each.bind(["a", "b", "c"]), store, "b")
    caplog.clear()
    totals = set()

    result = run(each.bind(["a", "b", "c"]), store, progress=lambda counts: totals.add(sum(counts.values())))

    assert (result, world.taken(), totals) == (["A", "B", "C"], ["b", "each"], {1, 4})
    said = "Continuing an unfinished run: 2 finished calls without a cache are not repeated.\n"
    assert (capsys.readouterr().err, caplog.messages) == (said, [])


def test_a_start_whose_root_fails_forgets_nothing(store):
    """S30.2."""
    fail(each.bind(["a", "b"]), store, "b")
    fail(each.bind(["a", "b"]), store, "each")

    run(each.bind(["a", "b"]), store)
    assert world.taken() == ["b", "each"]


def test_equal_calls_are_counted(store):
    """S30.4."""
    fail(each.bind(["a", "a", "b"]), store, "b")

    assert run(each.bind(["a", "b", "a", "a"]), store) == list("ABAA")
    assert world.taken() == ["a", "b", "each"]


def test_a_value_and_an_output_that_gives_it_are_equal(store):
    """S30.4."""
    fail([join.bind(["A"]), upper.bind("b")], store, "b")

    assert run([join.bind([upper.bind("a").output]), upper.bind("b")], store) == ["A", "B"]
    assert world.taken() == ["a", "b"]


@dataclass
class Cat:
    name: str


@dataclass
class Dog:
    name: str


@task
def feed(pet: object) -> str:
    world.enter(type(pet).__name__)
    return type(pet).__name__


@pytest.mark.parametrize(
    "option", ["key", "deduplication_key", "idempotency_key", "name", "metadata", "class"]
)
def test_calls_that_differ_in_little_keep_their_own_results(option):
    """S30.4: the new call comes first, and must not take the place of the completed one."""

    @task
    def count() -> int:
        return next(numbers)

    def call(name):
        if option == "class":
            return feed.bind({"old": Cat, "new": Dog}[name]("Tom"))
        return count.bind().options(**{option: {"tenant": name} if option == "metadata" else name})

    store, tasks, before = MemoryQueueStorage(), [count, feed, upper], next(numbers)
    fail([call("old"), upper.bind("b")], store, "b", tasks=tasks)

    found = run([call("new"), call("old")], store, tasks=tasks)

    assert found == (["Dog", "Cat"] if option == "class" else [before + 2, before + 1])


MAIL = """
@task({options})
def send({name}: str) -> str:
    world.enter({name})
    return {name} + "{end}"

@task
def f() -> list[str]:
    return [send.bind(row).output for row in "abc"]
"""


@pytest.mark.parametrize(
    "edit",
    [{}, {"name": "address"}, {"options": "cache=True"}, {"options": "cache_by=lambda row: row"}],
    ids=["code", "parameter", "cache", "cache_by"],
)
def test_an_edit_of_the_function_repeats_no_completed_call(edited, edit):
    """S30.3, S30.4: also over further starts, in which other calls complete."""
    fail(edited.load(MAIL.format(options="", name="row", end="")).f.bind(), edited.storage, "b", "c")
    source = MAIL.format(**{"options": "", "name": "row", "end": "!"} | edit)
    fail(edited.load(source).f.bind(), edited.storage, "c")

    assert edited(source)[:2] == (["a", "b!", "c!"], 1)


@task
def ticket(word: str) -> list[str]:
    """Make calls that another call of this function would not make."""
    world.enter("ticket")
    TaskContext.current().spawn(join.bind([upper.bind(f"spawned {next(numbers)}").output]))
    shared = upper.bind("shared").options(key="shared").output
    return [upper.bind(word).output, shared, join.bind([str(next(numbers)), shared]).output]


def test_a_parent_gives_its_children_and_its_spawned_tasks(store):
    """S30.3."""
    calls = [ticket.bind("a"), ticket.bind("b")]
    fail(calls, store, "b", "join")
    fail(calls, store, "join")

    first, second = run(calls, store)

    assert (first[:2], second[:2]) == (["A", "SHARED"], ["B", "SHARED"])
    assert world.taken() == ["join"] * 4


def test_the_tasks_that_the_root_spawns_are_compared_like_any_other(store):
    """S30.3, S30.6."""
    assert fail(spawner.bind(["a", "b"]), store, "b").task.type == "upper"

    assert run(spawner.bind(["a", "c"]), store) == "spawned"
    assert world.taken() == ["c", "spawner"]


@pytest.mark.parametrize("cache", [False, True])
@pytest.mark.parametrize("is_child", [False, True])
def test_a_finished_call_with_a_deduplication_key_stands_for_no_later_one(is_child, cache):
    """S30.3: each row asks for a refresh after its own work. Each start has the same ids."""

    def options():
        return {"tasks": [save, upper], "id_generator": map(str, itertools.count()).__next__}

    @task(cache=cache)
    def save(word: str) -> str | None:
        world.enter(word)
        refresh = upper.bind("refresh").options(deduplication_key="index", priority=1)
        return refresh.output if is_child else TaskContext.current().spawn(refresh)

    store, calls = MemoryQueueStorage(), list(map(save.bind, "abcd"))
    fail(calls, store, "c", "d", **options())
    fail(calls, store, "d", **options())

    run(calls, store, **options())
    assert world.calls == ["d", "refresh"]


@task
def draw() -> int:
    world.enter(f"draw {sum(call.startswith('draw') for call in world.calls)}")
    return next(numbers)


@task
def assign(name: str, number: int) -> tuple[str, int]:
    return name, number


@task
def assign_all(name: str, drawn: list[int]) -> tuple[str, int]:
    return name, drawn[0]


@task
def draw_for(name: str) -> int:
    return draw.bind().output


ROWS = {
    "reader": lambda name: assign.bind(name, draw.bind().output),
    "join": lambda name: assign_all.bind(name, [draw.bind().output]),
    "parent": lambda name: assign.bind(name, draw_for.bind(name).output),
}


@pytest.mark.parametrize("row", ROWS.values(), ids=ROWS)
def test_equal_calls_of_different_rows_keep_their_own_results(row):
    """S30.4: only the second row has got its number, and another row is put in front."""
    store, first = MemoryQueueStorage(), next(numbers) + 1
    fail(list(map(row, "ab")), store, "draw 0")

    found = dict(run(list(map(row, "xab")), store))

    assert (found["b"], len(set(found.values())), len(world.calls)) == (first, 3, 2)


@task
def publish(word: str, depth: int) -> None:
    if depth:
        return publish.bind(word, depth - 1).options(priority=1).output
    TaskContext.current().spawn(upper.bind(word), group="site", in_order=True, priority=0)
    return None


def test_several_spawners_keep_their_order():
    """S30.3: the deeper one has spawned first, and would be reached last."""
    store, calls = MemoryQueueStorage(), [publish.bind("first", 2), publish.bind("second", 0)]
    for _ in range(2):
        fail(calls, store, "first")

    run(calls, store)
    assert world.calls == ["first", "second"]


def test_the_order_of_a_dict_tells_equal_calls_apart(store):
    """S30.4."""

    @task
    def first_of(table: dict[str, int]) -> str:
        return upper(next(iter(table)))

    calls = [first_of.bind({"a": 1, "b": 2}), first_of.bind({"b": 2, "a": 1})]
    fail(calls, store, "a", tasks=[first_of])

    assert (run(calls, store, tasks=[first_of]), world.calls) == (["A", "B"], ["a"])


@task(cache=True)
def visit(page: int) -> None:
    context = TaskContext.current()
    context.call(context.step("note", lambda: world.enter(f"step {page}")))
    context.spawn(upper.bind(f"page {page}"))


def test_a_cached_call_that_has_spawned_is_not_repeated(store):
    """S30.3, S30.17."""
    fail([visit.bind(1), visit.bind(2)], store, "page 2")

    run([visit.bind(1), visit.bind(2)], store)
    assert world.taken() == ["page 2"]


@task
def poll() -> str:
    context = TaskContext.current()
    if not world.hooks:
        return "done"
    world.hooks.clear()
    context.spawn(upper.bind("b"))
    context.postpone(delay=3600)
    return ""


def test_a_call_that_has_spawned_and_is_postponed_keeps_its_spawned_task_and_its_time(store):
    """S30.17."""

    def interrupt(counts):
        if counts[TaskStatus.FAILED]:
            raise KeyboardInterrupt

    world.hooks["poll"], _ = None, world.broken.add("b")
    with pytest.raises(KeyboardInterrupt):
        run([poll.bind()], store, progress=interrupt, tasks=[poll, upper])
    world.reset()

    clock = FakeQueueClock(datetime.now(UTC))
    before = clock.now()

    assert run([poll.bind()], store, tasks=[poll, upper], clock=clock) == ["done"]
    assert (world.taken(), clock.now() - before > timedelta(minutes=50)) == (["b"], True)


@task
def job() -> list[str]:
    context = TaskContext.current()
    context.spawn(upper.bind("announce"), depends_on=[context.task_id])
    return [upper.bind(word).output for word in "ab"]


def test_a_spawned_task_still_waits_for_its_spawner(store):
    """S30.3."""
    fail([job.bind()], store, "b")
    world.broken.add("b")
    with pytest.raises(TaskFailedError):
        run([job.bind()], store)
    world.broken.clear()

    run([job.bind()], store)
    assert world.calls == ["b", "b", "announce"]


@pytest.mark.parametrize("cache", [False, True])
def test_a_call_that_has_begun_keeps_its_steps(store, cache):
    """S30.17."""
    function = task(with_step.__wrapped__, cache=cache)
    for _ in range(2):
        fail([function.bind("b")], store, "b", tasks=[function])

    assert run([function.bind("b")], store, tasks=[function]) == [["b"]]
    assert world.taken() == ["b"]


def test_a_cancelled_call_runs_again(store):
    """S30.14."""

    def give_up():
        raise TaskCancelledError

    world.hooks["a"] = give_up
    with pytest.raises(TaskFailedError):
        run(each.bind(["a", "b"]), store)
    world.reset()

    assert run(each.bind(["a", "b"]), store) == ["A", "B"]
    assert world.taken() == ["a", "each"]


def test_a_tolerated_failure_runs_again_if_its_reader_has_not_completed(store):
    """S30.14."""
    fail(sentence.bind(["a"], ["b"]), store, "b", "join")

    assert run(sentence.bind(["a"], ["b"]), store) == "A B"


def test_a_tolerated_failure_stays_if_its_reader_has_completed(store):
    """S30.14: otherwise a start without any edit would be refused, because the reader had other arguments."""
    calls = [sentence.bind(["a"], ["b"]), upper.bind("c")]
    fail(calls, store, "b", "c")
    fail(calls, store, "c")

    assert run(calls, store) == ["A ?", "C"]
    assert world.taken() == ["c"]


def test_a_completed_call_waits_for_no_rate_gate_or_delay():
    """S30.3."""

    @task(rate_limit=RateLimit(1, per=3600), requires=["door"])
    def send(word: str) -> str:
        return word

    store, clock, tasks = MemoryQueueStorage(), FakeQueueClock(), [send, upper]
    calls = [*(send.bind(word).options(delay=600) for word in "xyz"), upper.bind("b")]
    fail(calls, store, "b", tasks=tasks, clock=clock, gates={"door": ManualGate()})
    before = clock.now()

    assert run(calls, store, tasks=tasks, clock=clock, gates={"door": ManualGate(is_open=False)}) == list(
        "xyzB"
    )
    assert clock.now() - before < timedelta(minutes=1)


def test_a_completed_call_does_not_expire_and_an_unfinished_one_does(store):
    """S30.3."""
    clock = FakeQueueClock()
    calls = [upper.bind(word).options(try_until=clock.now() + timedelta(hours=1)) for word in "ab"]
    fail(calls, store, "b", clock=clock)
    clock.advance(7200)

    assert run([calls[0], calls[1].output_or("late")], store, clock=clock) == ["A", "late"]
    assert world.taken() == []


def test_the_delay_of_a_completed_call_leaves_no_timer(store, monkeypatch):
    """S30.3: `drain` would wait out the hour."""
    monkeypatch.setattr("durable_queue._script.waiting.HORIZON", 7200)
    fail([upper.bind("a"), upper.bind("b")], store, "b")

    assert run([upper.bind("a").options(delay=3600), upper.bind("b")], store) == ["A", "B"]


@task
def ordered(words: list[str]) -> None:
    for word in words:
        TaskContext.current().spawn(upper.bind(word), group="all", in_order=True)


@pytest.mark.parametrize("words", ["xabc", "axbc"])
def test_a_completed_call_that_waits_behind_a_new_one_is_not_repeated(store, words):
    """S30.3: it has found its earlier call long before its turn."""
    fail(ordered.bind(list("abc")), store, "c", tasks=[ordered, upper])

    run(ordered.bind(list(words)), store, tasks=[ordered, upper])
    assert world.calls == ["x", "c"]


@pytest.mark.parametrize("is_once", [False, True])
def test_cache_by_tells_which_call_is_half_done(is_once):
    """S30.4: its other argument has changed."""

    @task(cache_by=lambda name: name, rerun_interrupted=not is_once)
    async def send(name: str, text: str) -> str:
        if not is_once:
            await TaskContext.current().step("charge", world.enter, "step")
        world.enter(name)
        return text

    world.hooks["a"] = sys.exit
    with pytest.raises(SystemExit):
        run([send.bind("a", "old")], "run.db", tasks=[send])
    world.reset()

    with pytest.raises(TaskFailedError, match="interrupted") if is_once else nullcontext():
        assert run([send.bind("a", "new")], "run.db", tasks=[send]) == ["new"]
    assert world.calls == ([] if is_once else ["a"])


def test_only_the_items_that_are_left_make_a_batch(store):
    """S30.3."""

    @task
    @batched(size=3)
    def send(words: list[str]) -> list[str]:
        world.enter("".join(words))
        return words

    fail([*map(send.bind, "ace"), upper.bind("b")], store, "b", tasks=[send, upper])

    assert run(list(map(send.bind, "abcdef")), store, tasks=[send]) == list("abcdef")
    assert world.taken() == ["bdf"]


@task(run_in="process")
def append(word: str, file: Path) -> str:
    with file.open("a") as opened:
        opened.write(word)
    return upper.bind(word).output


@pytest.mark.slow
def test_a_call_in_a_process_is_not_repeated(tmp_path):
    """S30.3."""
    calls = [append.bind(word, tmp_path / "sent") for word in "ab"]
    fail(calls, "run.db", "b")

    assert (run(calls, "run.db"), Path("sent").read_text()) == (["A", "B"], "ab")


def test_a_start_waits_for_the_work_that_was_handed_off(capsys):
    """S30.15: its report names the old task, and a new one would hand the work off again."""

    @task
    def order(word: str) -> str:
        world.enter(word)
        TaskContext.current().hand_off(word)
        return ""

    def interrupt(counts):
        if world.calls and counts[TaskStatus.RUNNING]:
            raise KeyboardInterrupt

    def report():
        said = []
        until(lambda: said.append(capsys.readouterr().err) or "handed off" in "".join(said))
        with closing(BlockingQueue("run.db")) as queue:
            queue.complete_hand_off(queue.get_tasks(type="order")[0].id, reference="a", result="done")

    with pytest.raises(KeyboardInterrupt):
        run([order.bind("a")], "run.db", tasks=[order], progress=interrupt)
    (reporter := threading.Thread(target=report)).start()

    assert run([order.bind("a"), upper.bind("b")], "run.db", tasks=[order, upper]) == ["done", "B"]
    reporter.join()
    assert world.taken() == ["a", "b"]


def test_a_stored_child_gets_the_retries_that_are_declared_now():
    """S30.14: a call that was given a policy keeps it."""
    store = MemoryQueueStorage()
    for retries in 0, 3, 2, 0:

        @task(retries=retries)
        def send(word: str) -> None:
            world.enter(word)

        @task
        def parent() -> list[None]:
            own = RetryPolicy.fixed(max_attempts=2, delay=0)
            return [send.bind("b").output, send.bind("c").options(retry_policy=own).output]

        world.broken.update("bc")
        with pytest.raises(TaskFailedError):
            run([parent.bind()], store, tasks=[parent, send], clock=FakeQueueClock())
        assert world.taken() == ["b"] * (retries + 1) + ["c", "c"]


def test_a_long_history_is_stored_in_pieces_that_no_purge_deletes(store, monkeypatch):
    """S30.2."""
    monkeypatch.setattr("durable_queue._script.history.stored._PIECE", 100)
    fail(each.bind(["ä", "b"]), store, "b")
    fail(each.bind(["ä", "b"]), store, "each")
    with closing(BlockingQueue(store)) as queue:
        assert queue.purge(statuses=["completed", "failed", "cancelled"]) == 1
        assert len(queue.get_tasks()) > 2

    assert run(each.bind(["ä", "b"]), store) == ["Ä", "B"]
    assert world.taken() == ["b", "each"]


def test_the_history_is_encrypted_and_outlasts_a_rotation():
    """S30.2."""
    old, new, call = new_key(), new_key(), each.bind(["telltale", "b"])
    for _ in range(2):
        fail(call, "run.db", "b", encryption=Keys([old]))
    assert b"telltale" not in Path("run.db").read_bytes().lower()
    with BlockingQueue(SqliteQueueStorage("run.db"), encryption=Keys([new, old])) as queue:
        queue.reencrypt()

    assert run(call, "run.db", encryption=Keys([new])) == ["TELLTALE", "B"]
    assert world.taken() == ["b", "each"]
