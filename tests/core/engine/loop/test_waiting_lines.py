"""Ready tasks that have to wait cost other claims nothing. The tests count function calls and records, not time."""

import gc
import tracemalloc

import pytest

from durable_queue import MemoryQueueStorage, RateLimit, Save, TaskCompleted, TaskStatus, task
from durable_queue.storage import ForwardingStorage, ReadyHead
from durable_queue.testing import advance
from tests.core.engine.common import (
    HOUR,
    RUN,
    SECOND,
    atomic_only,
    counted_calls,
    memory_only,
    record_of,
    run_all,
    sqlite_only,
    statuses,
    tries,
)
from tests.core.engine.handlers import succeed
from tests.helpers.support import Other, Work


@task
async def broken() -> None:
    raise ValueError


@task(retry_policy=tries(2, HOUR))
async def throttled() -> None:
    raise ConnectionError


@task
async def job(parts: list[None]) -> None: ...


@task
async def clean_up(folder: str) -> None: ...


class CountsRecords(ForwardingStorage):
    """Counts the records that the queue reads, and its writes."""

    records = writes = 0

    async def forward(self, name, method, /, *args, **options):
        answer = await method(*args, **options)
        if name in ("read_ahead", "read_past", "get_ready", "get_ready_of_keys", "get_many"):
            self.records += len(answer.tasks if isinstance(answer, ReadyHead) else answer)
        self.writes += name == "apply"
        return answer


async def add_cleanups(queue, folders):
    """Let a job fail for each folder, and return the ids of the cleanups. Each waits an hour for a part's retry."""
    jobs = await queue.enqueue_all(
        [job.bind([broken.bind().output, throttled.bind().output]) for _ in folders]
    )
    calls = [
        clean_up.bind(folder).options(depends_on=[one], on_dependency_failure=RUN)
        for folder, one in zip(folders, jobs, strict=True)
    ]
    ids = await queue.enqueue_all(calls)
    await queue.drain()
    return ids


async def cost_of(storage, work):
    """Return how many function calls some work takes in this thread, and how many records it reads."""
    before = storage.records
    with counted_calls() as calls:
        await work
    return calls(), storage.records - before


async def together(queue, other):
    await queue.wait_all(await queue.enqueue_all([Work()] * 40))


async def one_by_one(queue, other):
    for _ in range(20):
        await queue.enqueue(Work())
        await queue.drain()


async def from_another_queue(queue, other):
    for _ in range(20):
        await other.enqueue(Work())
        await queue.drain()


@pytest.mark.parametrize("storage", ["memory", pytest.param("sqlite", marks=pytest.mark.slow)], indirect=True)
@pytest.mark.parametrize(
    ("arrival", "of_work", "of_cleanup"),
    [
        (together, {}, {}),
        (one_by_one, {}, {}),
        (from_another_queue, {}, {}),
        (together, {"max_concurrent": 1}, {}),
        (together, {}, {"limit_by": lambda folder: folder, "max_concurrent": 1}),
    ],
    ids=["together", "one by one", "from another queue", "beside a limit", "with keys"],
)
async def test_waiting_cleanups_do_not_slow_other_tasks(
    make_queue, storage, clock, arrival, of_work, of_cleanup
):
    """S3.10, S4.10."""
    counted = CountsRecords(storage)
    queue = make_queue(storage=counted, tasks=[broken, throttled, job], max_concurrent_tasks=2)
    queue.register(clean_up, **of_cleanup)
    queue.register(Work, succeed, **of_work)
    other = make_queue(work=succeed)
    await run_all(queue)
    calls_before, records_before = await cost_of(counted, arrival(queue, other))
    cleanups = await add_cleanups(queue, [str(number) for number in range(100)])

    calls, records = await cost_of(counted, arrival(queue, other))

    assert calls < 1.3 * calls_before
    assert records <= records_before + 40
    assert await statuses(queue, cleanups) == ["pending"] * 100
    await advance(queue, clock, HOUR)
    assert await statuses(queue, cleanups) == ["completed"] * 100


@memory_only
@pytest.mark.parametrize(
    "limits", [{}, {"limit_by": lambda work: work.n, "max_concurrent": 1}], ids=["plain", "keys"]
)
async def test_the_recovery_of_last_runs_costs_in_proportion_to_them(make_queue, limits):
    """S3.10, S7.18: each outcome also shares its write with the next claim."""

    async def recover(count):
        storage, started = CountsRecords(MemoryQueueStorage()), []
        fields = {"attempts": 1, "retry_policy": tries(2)}
        await storage.apply([Save(record_of(f"t{n}", TaskStatus.RUNNING, n, **fields)) for n in range(count)])

        async def work(task, context):
            started.append(task.n)

        queue = make_queue(storage=storage, max_concurrent_tasks=4)
        queue.register(Work, work, **limits)
        calls, _ = await cost_of(storage, run_all(queue))
        assert started == list(range(count))
        assert storage.writes < count + 10
        return calls

    assert await recover(160) < 4.4 * await recover(40)


@memory_only
@pytest.mark.parametrize("hosts", [1, 100])
@pytest.mark.parametrize("backlog", [400, 1200])
async def test_a_claim_does_not_ask_again_for_the_keys_of_a_rate_that_is_used_up(
    make_queue, clock, hosts, backlog
):
    """S3.10, S14.4: neither for a task of another type, nor when the rate allows the next start."""
    asked = []
    queue = make_queue(work=succeed, other=succeed)
    queue.add_rate_limit(
        "host", RateLimit(1, per=SECOND), types=[Work], key_of=lambda work: asked.append(1) or work.n % hosts
    )
    await queue.enqueue_all([Work(n) for n in range(backlog)])
    await run_all(queue)
    asked.clear()

    await queue.wait_all(await queue.enqueue_all([Other()] * 10))
    await advance(queue, clock, SECOND)

    assert (await queue.counts())[TaskStatus.COMPLETED] == 10 + 2 * hosts
    assert len(asked) < 10 * (10 + hosts)


@memory_only
async def test_cached_results_do_not_wait_behind_a_rate(make_queue, clock):
    """S3.10, S14.3: a hit calls no handler, also if its task was passed over before."""

    @task(cache="arguments")
    async def fetch(page: int) -> int:
        return page

    queue = make_queue(tasks=[fetch])
    queue.add_rate_limit("host", RateLimit(1, per=HOUR), key_of=lambda _: "host")
    await queue.enqueue(fetch.bind(1))
    await run_all(queue)
    ids = await queue.enqueue_all([fetch.bind(page) for page in (2, 1, 1)])

    await advance(queue, clock, HOUR)

    assert await statuses(queue, ids) == ["completed"] * 3


@pytest.mark.slow
@atomic_only
async def test_large_waiting_cleanups_hide_no_other_task(make_queue):
    """S3.10, C5.10: their payloads are more than a storage reads ahead."""
    queue = make_queue(tasks=[broken, throttled, job, clean_up], work=succeed)
    await queue.start()
    await add_cleanups(queue, ["x" * 3_000_000] * 3)

    behind = await queue.enqueue(Work())
    await queue.drain()

    assert await statuses(queue, [behind]) == ["completed"]


@memory_only
@pytest.mark.parametrize("base", [MemoryQueueStorage, ForwardingStorage])
async def test_an_override_of_read_ahead_is_not_bypassed(make_queue, storage, base):
    """C5.18."""
    seen = set()

    class Watching(base):
        async def read_ahead(self, now, limit):
            head = await super().read_ahead(now, limit)
            seen.update(one.id for one in head.tasks)
            return head

    watching = Watching(storage) if base is ForwardingStorage else Watching()
    queue = make_queue(storage=watching, tasks=[broken, throttled, job, clean_up], work=succeed)
    await queue.start()
    await add_cleanups(queue, ["a", "b"])

    behind = await queue.enqueue(Work())
    await queue.drain()

    assert behind in seen
    assert await statuses(queue, [behind]) == ["completed"]


@memory_only
async def test_a_task_that_waits_for_two_rates_does_not_delay_its_line(queue, clock):
    """S3.10, S14.4."""
    queue.register(Work, succeed)
    queue.add_rate_limit("host", RateLimit(1, per=SECOND), key_of=lambda _: "host")
    queue.add_rate_limit("user", RateLimit(1, per=HOUR), key_of=lambda work: work.n)
    queue.set_max_concurrent_tasks(4)
    ids = await queue.enqueue_all([Work(user) for user in (1, 2, 1, 3, 4)])
    await run_all(queue)

    await advance(queue, clock, 3 * SECOND)

    assert await statuses(queue, ids) == ["completed", "completed", "pending", "completed", "completed"]


@memory_only
@pytest.mark.parametrize(("priority", "order"), [(1, ["hit", "cleanup"]), (0, ["cleanup", "hit"])])
async def test_a_hit_and_a_task_that_leaves_its_line_keep_their_order(make_queue, priority, order):
    """S3.10."""

    @task(cache="arguments")
    async def fetch() -> None: ...

    queue = make_queue(tasks=[broken, throttled, job, clean_up], max_concurrent_tasks=1)
    queue.register(fetch, rate_limit=RateLimit(1, per=HOUR))
    await queue.enqueue(fetch.bind())
    await run_all(queue)
    [cleanup] = await add_cleanups(queue, ["a"])
    await queue.pause()
    await queue.cancel((await queue.get_tasks(type=throttled))[0].id)
    names = {cleanup: "cleanup", await queue.enqueue(fetch.bind(), priority=priority): "hit"}

    with queue.subscribe(TaskCompleted) as events:
        await queue.resume()
        assert [names[(await anext(events)).task_id] for _ in order] == order


@memory_only
@pytest.mark.parametrize("delay", [0 * SECOND, SECOND])
async def test_a_new_task_is_found_when_all_others_of_its_type_wait(make_queue, clock, delay):
    """S3.10: a type at its limit makes the claims read by type."""
    queue = make_queue(tasks=[broken, throttled, job, clean_up])
    queue.register(Work, succeed, rate_limit=RateLimit(1, per=HOUR))
    await queue.enqueue(Work())
    await run_all(queue)
    await add_cleanups(queue, ["a"] * 70)

    new = await queue.enqueue(clean_up.bind("new"), delay=delay)
    await queue.enqueue(Work())
    await advance(queue, clock, SECOND)

    assert await statuses(queue, [new]) == ["completed"]


@pytest.mark.slow
@sqlite_only
async def test_large_tasks_outside_the_lines_hide_no_other_task(queue, network):
    """S3.10, S14.4: a closed gate makes the claim read by type, and cached calls join no line."""

    @task(cache="arguments")
    async def fetch(host: str, body: str) -> None: ...

    for function in broken, throttled, job, clean_up, fetch:
        queue.register(function)
    queue.register(Work, succeed, requires=["network"])
    queue.add_rate_limit("host", RateLimit(1, per=HOUR), types=[fetch], key_of=lambda call: call.host)
    network.close()
    await queue.start()
    await add_cleanups(queue, ["a"])
    await queue.enqueue_all([fetch.bind("busy", letter * 3_000_000) for letter in "abc"])

    behind = await queue.enqueue(fetch.bind("free", ""))
    await queue.drain()

    assert await statuses(queue, [behind]) == ["completed"]


@pytest.mark.slow
@sqlite_only
async def test_large_payloads_do_not_wait_in_memory(make_queue):
    """S3.7, S3.10."""
    queue = make_queue(tasks=[clean_up])
    queue.add_rate_limit("disk", RateLimit(1, per=HOUR), key_of=lambda _: "disk")
    await queue.enqueue_all([clean_up.bind("x" * 200_000) for _ in range(100)])
    tracemalloc.start()
    try:
        await run_all(queue)
        gc.collect()
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert held < 10_000_000


@memory_only
@pytest.mark.parametrize("setback", [SECOND, 3 * HOUR])
async def test_a_part_that_is_not_due_any_more_lets_its_cleanup_start(make_queue, clock, setback):
    """S3.10, S4.10: the clock has gone back. The queue notices a small step only at its next claim."""
    queue = make_queue(tasks=[broken, job, clean_up], work=succeed)
    queue.register(throttled, rate_limit=RateLimit(1, per=HOUR))
    await queue.enqueue(throttled.bind())
    failed = await queue.enqueue(
        job.bind([broken.bind().output, throttled.bind().options(delay=SECOND).output])
    )
    cleanup = await queue.enqueue(clean_up.bind("a"), depends_on=[failed], on_dependency_failure=RUN)
    clock.advance(SECOND)
    await run_all(queue)
    assert await statuses(queue, [cleanup]) == ["pending"]

    clock.set(clock.now() - setback)
    await (queue.enqueue(Work()) if setback == SECOND else queue.get_tasks())
    await queue.drain()

    assert await statuses(queue, [cleanup]) == ["completed"]
