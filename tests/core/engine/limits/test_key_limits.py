"""A limit for each key: `limit_by` (S14.10 to S14.14)."""

import asyncio
import random

import attrs
import pytest

from durable_queue import MemoryQueueStorage, RateLimit, ReasonKind, Save, TaskStatus, Update, task
from durable_queue._core.engine.loop import keyed
from durable_queue._core.engine.queue_base import engine_of
from durable_queue._core.storage.ordering import is_eligible, ready_key
from durable_queue.storage import ForwardingStorage
from durable_queue.testing import FlakyStorage, advance, crash
from tests.core.engine.common import (
    HOUR,
    MINUTE,
    NOW,
    SECOND,
    atomic_only,
    counted_calls,
    memory_only,
    recorded,
    run_all,
    settle,
    sqlite_only,
    tries,
)
from tests.core.engine.handlers import succeed
from tests.core.engine.two_programs import POLL
from tests.helpers.support import Other, Work
from tests.helpers.waiting import eventually


def hundreds(work):
    return work.n // 100


def without_key(change):
    if not isinstance(change, (Save, Update)):
        return change
    return attrs.evolve(change, task=attrs.evolve(change.task, limit_key=None))


class DropsKeys(ForwardingStorage):
    """Has the index of keys of the storage inside, and never lets a key reach it."""

    async def apply(self, changes):
        await super().apply([without_key(change) for change in changes])


@pytest.fixture(params=["kept", "dropped"])
def either(request, storage):
    return storage if request.param == "kept" else DropsKeys(storage)


class Held:
    """A handler whose attempts run until `end`."""

    def __init__(self):
        self.started, self.running = [], {}

    async def __call__(self, work, context):
        self.started.append(work.n)
        self.running[work.n] = asyncio.get_running_loop().create_future()
        if await self.running[work.n]:
            raise RuntimeError

    def end(self, *numbers, fails=False):
        for number in numbers:
            self.running.pop(number).set_result(fails)


@pytest.fixture
async def make(make_queue):
    """Like `make_queue`, but the handlers that still run at the end are not waited for."""
    made = []
    yield lambda **options: made.append(make_queue(**options)) or made[-1]
    for queue in made:
        await queue.close(grace=NOW)


async def test_each_key_has_the_limit_of_the_type(make, either):
    """S14.10, S14.11: a task that waits for its key takes no slot and no time; None is not limited, errors share."""
    queue, held = make(storage=either, max_concurrent_tasks=20), Held()
    keys = {0: "a", 1: 7, 2: None, 3: object()}
    queue.register(Work, held, max_concurrent=2, limit_by=lambda work: keys[hundreds(work)])
    await queue.enqueue_all([Work(n) for n in (0, 1, 2, 3, 100, 101, 102, 200, 201, 202, 300, 400, 500)])
    await queue.start()
    await settle()
    assert held.started == [0, 1, 100, 101, 200, 201, 202, 300, 400]
    assert (await queue.health()).slots_used == 9

    held.end(1, 400)
    await settle()
    assert held.started[9:] == [2, 500]


async def test_each_key_has_the_rate_of_the_type(make, either, clock):
    """S14.10, S14.8: every attempt counts for its key, and `drain` takes those that wait as due later."""
    queue = make(storage=either)
    order = recorded(
        queue,
        fails_once=0,
        retry_policy=tries(2),
        rate_limit=RateLimit(1, per=MINUTE),
        limit_by=lambda work: hundreds(work) if work.n < 200 else None,
    )
    await queue.enqueue_all([Work(n) for n in (0, 1, 100, 101, 200, 201)])
    assert (await run_all(queue)).scheduled == 3
    assert order == [0, 100, 200, 201]

    draining = asyncio.create_task(queue.drain(within=HOUR))
    await advance(queue, clock, MINUTE)
    assert (order[4:], draining.done()) == ([0, 101], False)
    await advance(queue, clock, MINUTE)
    assert (order[6:], (await draining).scheduled) == ([1], 0)


@pytest.mark.parametrize(
    ("limit", "kind"),
    [({"max_concurrent": 1}, ReasonKind.LIMIT), ({"rate_limit": RateLimit(1, per=HOUR)}, ReasonKind.RATE)],
)
@memory_only
async def test_explain_names_the_limit_and_not_the_key(make, either, limit, kind):
    """S14.11: neither the explanation nor the record holds the key."""
    queue = make(storage=either, max_concurrent_tasks=2)
    queue.register(Work, Held(), limit_by=lambda work: "secret", **limit)
    _, second = await queue.enqueue_all([Work(0), Work(1)])
    await queue.start()
    await settle()
    explanation = await queue.explain(second)

    assert [reason.kind for reason in explanation.reasons] == [kind]
    assert "its key" in str(explanation)
    assert "secret" not in f"{explanation!r} {(await queue.get_task(second)).to_json()}"


@task(max_concurrent=1)
async def get(path: str, host: str = "a") -> None: ...


@pytest.mark.parametrize(
    "limit_by",
    [
        lambda host: host,
        lambda host, fallback="b": host or fallback,
        lambda path, server: server,
        lambda *arguments: arguments[1],
    ],
)
@memory_only
async def test_limit_by_takes_arguments_by_name_or_all_in_order(make, limit_by):
    queue = make()
    queue.register(get, limit_by=limit_by)
    ids = await queue.enqueue_all([get.bind("/1"), get.bind("/2", "a"), get.bind("/1", "b")])

    first, same_host, other_host = [(await queue.get_task(id_)).limit_key for id_ in ids]
    assert first == same_host != other_host


@pytest.mark.parametrize("limit_by", [lambda server: server, lambda host, other: host])
@memory_only
async def test_a_limit_by_that_would_get_the_wrong_arguments_is_refused(make, limit_by):
    with pytest.raises(TypeError, match="by their names: path, host"):
        make().register(get, limit_by=limit_by)


@pytest.mark.parametrize(
    ("limit_by", "said"),
    [
        (lambda host: [host, print], "returned a list that cannot be stored"),
        (lambda host: {}[host], "raised KeyError"),
    ],
)
@memory_only
async def test_a_limit_by_that_gives_no_key_is_logged_once(make, caplog, limit_by, said):
    """S14.10."""
    queue = make()
    queue.register(get, limit_by=limit_by)

    await queue.enqueue_all([get.bind("/", "secret"), get.bind("/", "secret")])

    assert caplog.text.count(f"limit_by of type 'get' {said}") == 1
    assert "secret" not in caplog.text


async def test_the_key_of_an_output_is_found_before_the_first_claim(make, either):
    """S14.13: tasks whose arguments are outputs count under the values of those."""
    started, go_on = [], asyncio.Event()

    @task
    async def host(n: int) -> int:
        return n // 100

    @task(max_concurrent=1, limit_by=lambda key, n: key)
    async def fetch(key: int, n: int) -> None:
        started.append(n)
        await go_on.wait()

    queue = make(storage=either, tasks=[host, fetch], max_concurrent_tasks=4)
    ids = [await queue.enqueue(fetch.bind(host.bind(n).output, n)) for n in (0, 1, 100)]
    await queue.start()
    await settle()
    assert started == [0, 100]
    assert "its key" in str(await queue.explain(ids[1]))

    go_on.set()
    await queue.drain()
    assert started == [0, 100, 1]


@atomic_only
async def test_keys_that_were_not_stored_are_stored_in_order(make, storage, monkeypatch):
    """S14.13, S14.12: also across several writes, and no later task of any type overtakes one that lacks its key."""
    monkeypatch.setattr(keyed, "READ_BATCH", 3)
    producer = make(work=succeed, other=succeed)
    await producer.enqueue_all([*map(Work, range(10)), Work(100), Other(-1), *map(Work, range(10, 20))])
    queue, held = make(max_concurrent_tasks=4), Held()
    queue.register(Work, held, max_concurrent=1, limit_by=hundreds)
    queue.register(Other, held)
    await queue.start()
    await settle()

    assert held.started == [0, 100, -1]
    assert len({one.limit_key for one in await storage.get_all() if one.type == "work"} - {None}) == 2
    assert all(one.limit_key for one in await storage.get_pending())


async def test_a_task_with_a_key_does_not_overtake_one_that_has_just_been_released(make):
    """S14.12, S3.6: also if the only stored task of the other types has to wait for its rate."""
    queue, held = make(max_concurrent_tasks=2), Held()
    queue.register(Work, held, max_concurrent=1, limit_by=hundreds)
    queue.register(Other, held)
    queue.add_rate_limit("each", RateLimit(1, per=HOUR), types=[Other], key_of=lambda other: other.n)
    await queue.enqueue_all([Work(0), Work(1)])
    first = await queue.enqueue(Other(-1))
    await queue.start()
    await settle()
    await queue.enqueue(Other(-1))
    await queue.enqueue(Other(-2), depends_on=[first])
    await queue.enqueue(Work(100))

    held.end(-1)
    await settle()

    assert held.started == [0, -1, -2]


async def test_a_payload_that_this_program_cannot_read_gets_no_key(make, storage):
    """S14.13, S16.4: one of a later version is parked as it is, and one that does not fit fails."""
    producer = make()
    producer.register(Work, succeed, version=2)
    later = await producer.enqueue(Work(1))
    await storage.save(
        attrs.evolve(await storage.get(later), id="unfit", payload={"n": []}, payload_version=1)
    )
    queue = make()
    queue.register(Work, succeed, max_concurrent=1, limit_by=hundreds)

    assert (await run_all(queue)).held == 1
    assert (await storage.get(later)).limit_key is None
    assert (await storage.get("unfit")).status is TaskStatus.FAILED


async def test_the_limits_hold_after_a_crash(make, either):
    """S14.10: the interrupted task comes first again, and its key waits for it."""
    for expected in ([0, 100], [0, 100]):
        queue, held = make(storage=either, max_concurrent_tasks=4), Held()
        queue.register(Work, held, max_concurrent=1, limit_by=hundreds, rerun_interrupted=True)
        if not await queue.get_tasks():
            await queue.enqueue_all([Work(n) for n in (0, 1, 100, 101)])
        await queue.start()
        await settle()
        assert held.started == expected
        await crash(queue)


@memory_only
async def test_tasks_that_run_count_when_their_type_gets_limit_by(make):
    """S14.10: after `replace=True` the running task takes the place of its key."""
    queue, held = make(max_concurrent_tasks=4), Held()
    queue.register(Work, held, max_concurrent=1)
    await queue.enqueue_all([Work(n) for n in (0, 1, 100)])
    await queue.start()
    await settle()
    queue.register(Work, held, max_concurrent=1, limit_by=hundreds, replace=True)
    await settle()
    assert held.started == [0, 100]


@memory_only
async def test_a_hand_off_of_a_runner_counts_for_its_key(make, either):
    """S14.10, S21.5: it takes the place of its key until the runner closes it."""
    queue, held = make(storage=either, max_concurrent_tasks=4), Held()
    queue.register(Work, held, max_concurrent=1, limit_by=hundreds)
    record = await queue.get_task(await queue.enqueue(Work(0), delay=HOUR))
    await queue.start()
    engine_of(queue).limiter.open_hand_off(record)
    await queue.enqueue_all([Work(1), Work(100)])
    await settle()
    assert held.started == [100]

    engine_of(queue).limiter.close_hand_off(attrs.evolve(record, hand_off_reference="stored meanwhile"))
    engine_of(queue).consumer.timers.wake_to_claim_threadsafe()
    await settle()
    assert held.started == [100, 1]


@atomic_only
@pytest.mark.parametrize("operation", ["apply", "get_key_heads", "get_ready_of_keys", "get_many"])
@pytest.mark.parametrize("nth", [1, 2, 3])
async def test_a_fault_of_the_storage_loses_no_task(make, flaky, clock, operation, nth):
    """S14.12, S10.1: whichever call fails, each task runs once, and those of a key in order."""
    await make(work=succeed).enqueue_all([Work(n) for n in (0, 1, 2, 100, 101, 200)])
    queue = make(storage=flaky, max_concurrent_tasks=2)
    order = recorded(queue, max_concurrent=1, limit_by=hundreds)
    await queue.start(paused=True)
    flaky.fail(operation, nth=nth)
    await queue.resume()
    await settle()
    clock.advance(MINUTE)
    await queue.drain()
    assert sorted(order, key=lambda n: n // 100) == [0, 1, 2, 100, 101, 200]


@atomic_only
async def test_a_task_starts_although_the_write_of_only_its_key_has_failed(make, flaky, clock):
    """S14.12, S10.1: the stored record equals the new one, so that write seems to have been stored."""
    unkeyed = await make(work=succeed).enqueue(Work(1))
    queue, held = make(storage=flaky, max_concurrent_tasks=2), Held()
    queue.register(Work, held, max_concurrent=1, limit_by=hundreds)
    await queue.hold(unkeyed)
    await queue.start()
    await queue.enqueue_all([Work(0), Work(2)])
    await settle()
    await queue.pause()
    await queue.release(unkeyed)

    flaky.fail("apply")
    await queue.resume()
    await settle()
    clock.advance(MINUTE)
    await settle()
    held.end(0)
    await settle()

    assert held.started == [0, 1]


async def test_tasks_of_another_process_pass_a_key_that_waits(programs):
    """S14.12, S14.13: with or without their keys, and at their priority."""
    consumer, producer, held = await programs.open(max_concurrent_tasks=3), await programs.open(), Held()
    consumer.register(Work, held, max_concurrent=1, limit_by=hundreds)
    await consumer.enqueue_all([Work(0), Work(1)])
    await consumer.start()
    await settle()
    producer.register(Work, succeed)
    await producer.enqueue_all([Work(2), Work(100)], priority=1)
    producer.register(Work, succeed, max_concurrent=1, limit_by=hundreds, replace=True)
    await producer.enqueue(Work(200), priority=2)
    programs.clock.advance(POLL)
    await eventually(lambda: len(held.started) == 3)
    held.end(0)
    await eventually(lambda: len(held.started) == 4)
    assert held.started == [0, 200, 100, 2]


@atomic_only
async def test_a_task_is_due_a_second_time_after_the_clock_went_back(make, clock):
    """S14.12, S12.3: its key is found again although it had nothing ready in between."""
    queue, held = make(max_concurrent_tasks=4), Held()
    queue.register(Work, held, max_concurrent=1, limit_by=hundreds)
    await queue.enqueue_all([Work(0), Work(100), Work(101)])
    await queue.enqueue(Work(1), delay=MINUTE)
    await queue.start()
    await settle()
    clock.advance(MINUTE)
    await queue.enqueue(Work(102))
    await settle()
    clock.set(clock.now() - MINUTE)
    held.end(0)
    await settle()
    assert held.started == [0, 100]
    clock.advance(MINUTE)
    await settle()
    assert held.started == [0, 100, 1]


async def calls_for_each_claim(make, waiting):
    """Return the function calls that 50 tasks of one key cost behind some that wait for their keys' rates."""
    queue = make(storage=MemoryQueueStorage(), max_concurrent_tasks=4)
    queue.register(Work, succeed, rate_limit=RateLimit(1, per=HOUR), limit_by=lambda work: work.n or None)
    await queue.enqueue_all([Work(n) for n in waiting])
    await run_all(queue)
    with counted_calls() as calls:
        await queue.enqueue_all([Work(0)] * 50)
        await queue.drain()
        return calls()


@memory_only
@pytest.mark.parametrize("waiting", [[1] * 2000, [*range(1, 501)] * 2], ids=["one key", "many keys"])
async def test_what_waits_costs_a_claim_nothing(make, waiting):
    """S14.12: neither the backlog of a key nor the number of keys that wait."""
    assert await calls_for_each_claim(make, waiting) < 1.1 * await calls_for_each_claim(make, [1, 1])


@sqlite_only
async def test_a_claim_reads_few_records_of_many_keys(make, storage):
    """S14.12: with a key for each task behind a backlog, each record is read about once."""

    class Counts(ForwardingStorage):
        records = 0

        async def forward(self, name, method, /, *args, **options):
            answer = await method(*args, **options)
            self.records += len(answer) if name in ("get_ready", "get_ready_of_keys", "get_many") else 0
            return answer

    counts = Counts(storage)
    queue = make(storage=counts, max_concurrent_tasks=4)
    order = recorded(queue, rate_limit=RateLimit(1, per=HOUR), limit_by=lambda work: work.n)
    await queue.enqueue_all([*[Work(0)] * 600, *map(Work, range(1, 200))])
    await run_all(queue)
    assert order == list(range(200))
    assert counts.records < 220


@memory_only
async def test_another_rate_is_looked_past_in_a_few_reads(make, flaky):
    """S14.4, S14.12: tasks of one key that wait for a rate with `key_of` are not read one by one."""
    queue = make(storage=flaky)
    order = recorded(queue, max_concurrent=1, limit_by=lambda work: "all")
    queue.add_rate_limit("hundreds", RateLimit(1, per=HOUR), key_of=hundreds)
    await queue.enqueue_all([Work(n) for n in range(101)])
    await run_all(queue)
    assert order == [0, 100]
    assert flaky.calls["get_ready_types"] < 30


@memory_only
async def test_an_expired_backlog_is_ended_in_batches(make, storage, clock):
    """S14.12, S8.2: no write holds all of it."""
    sizes = []

    class Measures(ForwardingStorage):
        async def apply(self, changes):
            sizes.append(len(changes))
            await super().apply(changes)

    queue = make(storage=Measures(storage))
    order = recorded(queue, max_concurrent=1, limit_by=hundreds)
    await queue.enqueue_all([Work(0)] * 400, expires_in=SECOND)
    await queue.enqueue(Work(1))
    sizes.clear()
    clock.advance(MINUTE)
    await run_all(queue)
    assert order == [1]
    assert max(sizes) < 400


@memory_only
async def test_a_key_without_tasks_takes_no_memory(make):
    """S14.14: only the key that still has a ready task is known."""
    queue, held = make(max_concurrent_tasks=4), Held()

    async def handler(work, context):
        return await held(work, context) if work.n == 0 else None

    queue.register(Work, handler, max_concurrent=1, limit_by=lambda work: work.n)
    await queue.enqueue_all([Work(0), *map(Work, range(50))])
    await queue.start()
    await settle()
    assert len(engine_of(queue).consumer.ready.keyed.lanes["work"]._heads) == 1


@atomic_only
async def test_a_type_without_ready_tasks_causes_no_reads(make, storage):
    """S14.14: other types make the storage calls that they make without it."""
    calls = []
    for options in ({}, {"limit_by": hundreds}):
        flaky = FlakyStorage(storage)
        queue = make(storage=flaky, other=succeed)
        queue.register(Work, succeed, max_concurrent=1, **options)
        await queue.enqueue_all([Other(n) for n in range(5)])
        await run_all(queue)
        await queue.close()
        calls.append(flaky.calls)
    assert calls[0] == calls[1]


SLOTS, MOST, STARTS, PERIOD = 5, 2, 3, 4 * SECOND


def key_of(n):
    """Six keys and None; None too for `Other`, whose numbers are negative."""
    return None if n < 0 else n % 7 or None


def expected_starts(ready, running, history, now):
    """Return the numbers that start, by a walk through all that are ready."""
    running, recent = list(running), [n for n, at in history if at + PERIOD > now]
    starts = []
    for n in (one.payload["n"] for one in sorted(ready, key=ready_key)):
        taken, used = (
            [key_of(one) for one in (*some, *starts)].count(key_of(n)) for some in (running, recent)
        )
        if len(running) + len(starts) < SLOTS and (key_of(n) is None or (taken < MOST and used < STARTS)):
            starts.append(n)
    return starts


@pytest.mark.parametrize("seed", [1])
async def test_the_ready_order_holds_among_the_tasks_that_may_start(make, either, clock, seed):
    """S14.10, S14.12: whatever happens, just those start that a walk through all ready tasks would pick."""
    chance, held, history, numbers = random.Random(seed), Held(), [], iter(range(1, 10_000))
    queue = make(storage=either, max_concurrent_tasks=SLOTS)
    limits = {"max_concurrent": MOST, "rate_limit": RateLimit(STARTS, per=PERIOD)}
    queue.register(Work, held, limit_by=lambda work: key_of(work.n), **limits)
    queue.register(Other, held)
    producer = make(storage=either, work=succeed, other=succeed)
    await queue.start()
    for _ in range(80):
        step, held.started = chance.random(), []
        pending = await either.get_pending()
        if step < 0.25:
            kinds = chance.choices([Work, lambda n: Other(-n)], [5, 1], k=chance.randint(1, 8))
            await chance.choice([queue, producer]).enqueue_all(
                [kind(next(numbers)) for kind in kinds],
                priority=chance.randint(0, 2),
                delay=chance.choice([0, 0, 2]) * SECOND,
                retry_policy=tries(2, SECOND),
            )
        elif step < 0.7 and held.running:
            held.end(chance.choice(sorted(held.running)), fails=chance.random() < 0.2)
        elif step < 0.8 and pending:
            await chance.choice([queue.cancel, queue.hold, queue.release])(chance.choice(pending).id)
        else:
            clock.advance(SECOND)
        await settle()
        now = clock.now()
        ready = [
            one for one in await either.get_all() if is_eligible(one, now) or one.payload["n"] in held.started
        ]
        assert held.started == expected_starts(ready, held.running.keys() - held.started, history, now)
        history += [(n, now) for n in held.started]


@memory_only
async def test_stored_keys_do_not_count_once_limit_by_is_removed(make, storage):
    """S14.13."""
    producer = make()
    producer.register(Work, succeed, max_concurrent=2, limit_by=hundreds)
    await producer.enqueue_all([Work(0), Work(100), Work(200)])
    assert all(one.limit_key for one in await storage.get_all())

    queue, held = make(max_concurrent_tasks=4), Held()
    queue.register(Work, held, max_concurrent=2)
    await queue.start()
    await settle()

    assert held.started == [0, 100]
