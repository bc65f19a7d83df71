"""Checked, never run. The lines that end in ``# error`` must be rejected, and no others."""

import math
import sqlite3
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, assert_type

import aiosqlite
import attrs
import psycopg
import pydantic
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, scoped_session

from durable_queue import (
    AdaptiveConcurrency,
    BlockingQueue,
    Call,
    DurableQueue,
    EventsMissed,
    MemoryQueueStorage,
    QueueClock,
    QueueEvent,
    RateLimit,
    RetryPolicy,
    ScheduleRule,
    StoredTask,
    TaskCompleted,
    TaskContext,
    TaskFailed,
    TaskGraph,
    TaskId,
    TaskStatus,
    batched,
    run,
    run_each,
    task,
    testing,
)
from durable_queue.clock import TimerHandle
from durable_queue.postgres import PostgresEffects, PostgresEnqueuer
from durable_queue_sqlite import SqliteEffects, SqliteEnqueuer


@dataclass
class Mail:
    to: str


@dataclass(frozen=True, slots=True)
class Ping:
    host: str


@attrs.frozen
class Resize:
    width: int


@attrs.define
class Crop:
    width: int


async def send(task: Mail, context: TaskContext) -> str:
    assert_type(await context.dependencies(), list[StoredTask])
    return task.to


def resize(task: Resize, context: TaskContext) -> int:
    return task.width


def for_any_class(task: object, context: TaskContext) -> None: ...
def without_context(task: Mail) -> None: ...


async def asynchronous(queue: DurableQueue, context: TaskContext) -> None:
    queue.register(Mail, send)
    queue.register(Resize, resize, max_concurrent=2)
    queue.register(Ping, for_any_class)
    queue.register(Crop)
    queue.register(Mail, resize)  # error
    queue.register(Resize, send)  # error
    queue.register(Mail, without_context)  # error
    queue.register(int, for_any_class)  # error
    queue.register(Mail, send, timeout="5")  # error

    assert_type(await queue.handler(Mail)(send)(Mail("ada"), context), str)
    assert_type(queue.handler(Resize)(resize)(Resize(1), context), int)
    queue.handler(Mail)(resize)  # error
    queue.handler(Mail)(without_context)  # error
    queue.handler(int)  # error

    assert_type(await queue.enqueue(Resize(1), name="cat.png"), str)
    assert_type(await queue.enqueue_chain([Mail("ada"), Crop(1), Ping("a")]), list[str])
    assert_type(await queue.wait_all(["a"]), list[StoredTask])
    await queue.schedule("a", lambda at: Resize(at.day), every=timedelta(days=1))
    await queue.enqueue(5)  # error
    await queue.enqueue_all([5])  # error
    await queue.enqueue(Mail("ada"), priorty=1)  # error

    assert_type(await anext(queue.subscribe()), QueueEvent | EventsMissed)
    with queue.subscribe(TaskCompleted) as events:
        async for event in events:
            assert_type(event, TaskCompleted | EventsMissed)
    async for end in queue.subscribe(TaskCompleted, TaskFailed):
        if not isinstance(end, EventsMissed):
            assert_type(end.task_id, str)
    queue.subscribe(Mail)  # error


def blocking(queue: BlockingQueue, context: TaskContext) -> None:
    queue.register(Mail, send)
    queue.register(Resize, resize, max_concurrent=2)
    queue.register(Ping, for_any_class)
    queue.register(Crop)
    queue.register(Mail, resize)  # error
    queue.register(Resize, send)  # error
    queue.register(Mail, without_context)  # error
    queue.register(int, for_any_class)  # error
    queue.register(Mail, send, timeout="5")  # error

    assert_type(queue.handler(Resize)(resize)(Resize(1), context), int)
    queue.handler(Mail)(resize)  # error
    queue.handler(Mail)(without_context)  # error
    queue.handler(int)  # error

    assert_type(queue.enqueue(Resize(1)), str)
    assert_type(queue.enqueue_graph(TaskGraph(), key="a"), dict[str, str])
    assert_type(queue.get_tasks(type=Mail, status={TaskStatus.FAILED}), list[StoredTask])
    queue.enqueue(5)  # error
    queue.enqueue(Mail("ada"), priority="high")  # error

    with queue.subscribe(TaskCompleted) as events:
        assert_type(events.take(), list[TaskCompleted | EventsMissed])
    queue.subscribe(Mail)  # error

    assert_type(queue.begin(queue.asynchronous.cancel("a")), Future[bool])
    queue.begin(queue.cancel("a"))  # error


def nodes(graph: TaskGraph) -> None:
    assert_type(graph.add(Mail("ada"), depends_on=[graph.add(Resize(1), name="a")]), str)
    graph.add(5)  # error


async def in_a_transaction(plain: sqlite3.Connection, awaited: aiosqlite.Connection) -> None:
    SqliteEnqueuer(plain).register(Mail)
    SqliteEnqueuer(plain).register(Resize)
    SqliteEnqueuer(plain).register(int)  # error
    assert_type(SqliteEnqueuer(plain).enqueue(Mail("ada")), str)
    assert_type(await SqliteEnqueuer(awaited).enqueue(Resize(1)), str)
    SqliteEnqueuer(plain).enqueue(5)  # error
    await SqliteEnqueuer(awaited).enqueue(5)  # error


async def in_a_session(
    plain: Session | scoped_session[Session] | sqlalchemy.Connection,
    awaited: AsyncSession | async_scoped_session[AsyncSession] | AsyncConnection,
    session: Session,
    engine: sqlalchemy.Engine,
) -> None:
    assert_type(SqliteEnqueuer(session), SqliteEnqueuer[Session])
    assert_type(SqliteEnqueuer(plain).enqueue(Mail("ada")), str)
    assert_type(await SqliteEnqueuer(awaited).enqueue(crawl.bind("a")), TaskId[int])
    assert_type(SqliteEffects(plain).purge(older_than=5), int)
    assert_type(await SqliteEffects(awaited).purge(older_than=5), int)
    await SqliteEnqueuer(session).enqueue(Mail("ada"))  # error
    SqliteEnqueuer(engine)  # error


class Page(pydantic.BaseModel):
    url: str


@pydantic.dataclasses.dataclass
class Visit:
    url: str


async def models(queue: DurableQueue) -> None:
    queue.register(Page, for_any_class)
    await queue.enqueue(Page(url="a"))
    await queue.enqueue(Visit("a"))
    await queue.enqueue(pydantic.SecretStr("a"))  # error


def seconds(queue: BlockingQueue) -> None:
    queue.register(Mail, send, timeout=0.5, retry_delay=lambda _: 5)
    queue.wait(queue.enqueue(Mail("ada"), delay=5), timeout=5)
    assert_type(RateLimit(1, per=5).per, timedelta)
    assert_type(AdaptiveConcurrency(every=5).every, timedelta)
    assert_type(ScheduleRule(name="rule", every=5).every, timedelta | None)
    assert_type(RetryPolicy(kind="fixed", initial_delay=5, max_delay=5).initial_delay, timedelta)
    RateLimit(1, per="5")  # error
    queue.register(Mail, send, rate_limit=[RateLimit(1, per=5), RateLimit(9, per=60)])
    task(rate_limit=(RateLimit(1, per=5), RateLimit(9, per=60)))
    queue.register(Mail, send, rate_limit=[5])  # error


class OwnClock(QueueClock):
    def call_later(self, delay: timedelta, callback: Callable[[], object]) -> TimerHandle:
        raise NotImplementedError


@task(retries=3, timeout=30, max_concurrent=2, limit_by=lambda url: url)
def fetch(url: str) -> Page:
    return Page(url=url)


@task
async def total(pages: list[Page], extra: int = 0) -> int:
    return len(pages) + extra


@task
def crawl(index: str) -> int:
    return total.bind([fetch.bind(url).output for url in index.split()]).output


@task
def wrong_output(url: str) -> int:
    return fetch.bind(url).output  # error


async def functions(queue: DurableQueue, blocking: BlockingQueue, connection: sqlite3.Connection) -> None:
    assert_type(fetch("a"), Page)
    assert_type(await total([]), int)
    assert_type(total.bind([], extra=1).options(priority=1), Call[int])
    assert_type(fetch.bind("a").output_or(None), Page | None)
    task(retry=3)  # error
    fetch.bind(5)  # error
    fetch.bind()  # error
    total.bind([crawl.bind("a").output])  # error
    total.bind([fetch.bind("a")])  # error
    total.bind([fetch.bind("a").output_or(None)])  # error
    fetch.bind("a").options(priority="high")  # error

    tasks = [fetch, total, crawl]
    BlockingQueue(MemoryQueueStorage(), tasks=tasks)
    blocking.register(len)  # error
    blocking.register(fetch, run_in="process")
    blocking.get_tasks(type=fetch)
    assert_type(await queue.result(await queue.enqueue(fetch.bind("a"), key="a")), Page)
    assert_type(blocking.result(blocking.enqueue(crawl.bind("a")), timeout=5), int)
    assert_type(blocking.enqueue_all([crawl.bind("a")]), list[TaskId[int]])
    assert_type(blocking.result("id", as_type=list[Page]), list[Page])
    assert_type(blocking.result("id"), Any)
    assert_type(SqliteEnqueuer(connection).enqueue(crawl.bind("a")), TaskId[int])
    blocking.enqueue(crawl)  # error
    TaskContext.current().spawn(fetch.bind("a"), key="a")
    TaskContext.current().spawn(fetch)  # error


async def helpers(queue: DurableQueue, blocking: BlockingQueue, clock: testing.FakeQueueClock) -> None:
    assert_type(testing.advance(blocking, clock, 5), None)
    assert_type(testing.crash(blocking), None)
    assert_type(testing.run_until_idle(blocking).held, int)
    assert_type((await testing.run_until_idle(queue)).held, int)
    await testing.advance(queue, clock, 5)
    await testing.run_until_idle(blocking)  # error
    await send(Mail("ada"), testing.make_context(attempt=2))
    testing.make_context(attempts=2)  # error
    async for record in testing.each_crash(
        lambda storage, clock: BlockingQueue(storage, clock=clock), Mail("")
    ):
        assert_type(record, StoredTask)


async def on_postgres(
    plain: psycopg.Connection, awaited: psycopg.AsyncConnection, session: AsyncSession
) -> None:
    assert_type(PostgresEnqueuer(plain).enqueue(crawl.bind("a")), TaskId[int])
    assert_type(await PostgresEnqueuer(awaited).enqueue_all([Mail("ada")]), list[str])
    assert_type(await PostgresEffects(session).purge(older_than=5), int)
    PostgresEnqueuer(session).enqueue(Mail("ada"))  # error
    PostgresEnqueuer("postgresql://")  # error


class Uploader:
    @task(retries=1)
    def upload(self, file: str) -> int:
        return len(file)

    @task
    async def upload_all(self, files: list[str]) -> list[int]:
        return [self.upload.bind(file).output for file in files]

    @staticmethod
    @task
    def size(file: str) -> int:
        return len(file)


async def methods(blocking: BlockingQueue, uploader: Uploader) -> None:
    BlockingQueue(MemoryQueueStorage(), tasks=[uploader.upload, testing], gates={}, log_tracebacks=True)
    BlockingQueue(MemoryQueueStorage(), tasks=testing)
    blocking.register(uploader.upload, max_concurrent=1, limit_by=lambda file: (file, 1))
    assert_type(uploader.upload("a"), int)
    assert_type(await uploader.upload_all(["a"]), list[int])
    assert_type(blocking.enqueue(uploader.upload_all.bind(["a"])), TaskId[list[int]])
    assert_type(uploader.size.bind("a").output, int)
    uploader.upload.bind(1)  # error


def scripts(urls: list[str]) -> None:
    assert_type(run(crawl.bind("a"), "run.db"), int)
    assert_type(run([fetch.bind(url) for url in urls], "run.db"), list[Page])
    assert_type(run([fetch.bind(url).output_or(None) for url in urls], "run.db"), list[Page | None])
    run(crawl, "run.db")  # error
    assert_type(next(run_each(map(fetch.bind, urls), "run.db")), Page)
    assert_type(next(run_each(((url, fetch.bind(url)) for url in urls), "run.db")), tuple[str, Page])
    assert_type(next(run_each(enumerate(map(fetch.bind, urls)), "run.db")), tuple[int, Page])
    tolerant = [(url, fetch.bind(url).output_or(None)) for url in urls]
    assert_type(next(run_each(tolerant, "run.db")), tuple[str, Page | None])


def endless_retries() -> None:
    task(retries=math.inf)
    assert_type(RetryPolicy.fixed(max_attempts=math.inf, delay=1).max_attempts, int)


class DjangoTask:
    """Stands for the class of django-stubs. Django itself has no annotations."""

    @property
    def module_path(self) -> str:
        return "shop.tasks.welcome"


def django_tasks(blocking: BlockingQueue, welcome: DjangoTask) -> None:
    blocking.get_tasks(type=welcome)
    blocking.add_concurrency_limit("mail", 1, types=[welcome])
    blocking.get_tasks(type=Mail("ada"))  # error


async def counts(queue: DurableQueue, blocking: BlockingQueue) -> tuple[TaskStatus, int]:
    found = await queue.counts()
    by_status: dict[TaskStatus, int] = found
    by_word: dict[str, int] = blocking.counts()
    for status in found:
        print(status.is_termnal)  # error
    for status, number in blocking.wait_group("import").items():
        print(status.is_termnal, number)  # error
    failed = found["failed"] + found.get("failed", 0) + found[TaskStatus.FAILED] + by_word["failed"]
    most_frequent = max(found, key=lambda status: found[status])
    found = by_status
    return most_frequent, failed


def first_word(blocking: BlockingQueue) -> str:
    for status, number in blocking.counts().items():
        if number:
            return status.value
    return ""


@task(retries=3)
@batched(100, wait=1, split_on=(KeyError, OSError))
def embed(texts: list[str], model: str = "small") -> list[list[float]]:
    return [[float(len(text + model))] for text in texts]


@task
@batched(100)
async def look_up(hosts: Sequence[str]) -> list[int | Exception]:
    return [len(host) for host in hosts]


@task
@batched(100)
def names_of(ids: list[int]) -> dict[int, str | Exception]:
    return {one: str(one) for one in ids}


@task
@batched(100)
def store_all(mails: list[Mail]) -> None: ...


class Index:
    @task
    @batched(100)
    def add(self, mails: list[Mail], *, boost: int = 1) -> list[bool]:
        return [boost > 0 for _ in mails]

    @task
    @batched(100)
    async def drop(self, mails: list[Mail]) -> None: ...


async def batched_functions(queue: DurableQueue, index: Index) -> None:
    assert_type(embed("text", model="large"), list[float])
    assert_type(run([embed.bind("text")], "state.db"), list[list[float]])
    assert_type(await look_up("host"), int)
    assert_type(names_of(1), str)
    assert_type(await queue.result(await queue.enqueue(look_up.bind("host"))), int)
    assert_type(store_all.bind(Mail("ann")), Call[None])
    assert_type(index.add(Mail("ann"), boost=2), bool)
    assert_type(index.add.bind(Mail("ann"), boost=2), Call[bool])
    assert_type(index.drop.bind(Mail("ann")), Call[None])
    assert_type(TaskContext.idempotency_keys(), list[str])
    await index.drop(Mail("ann"))
    embed.bind(["text"])  # error
    embed(["text"])  # error
    embed.bind("text", model=2)  # error
    embed.bind(look_up.bind("host").output)  # error
    look_up.bind(1)  # error
    index.add.bind([Mail("ann")])  # error
    index.add.bind(Mail("ann"), boost="2")  # error
    index.drop.bind("ann")  # error
    batched(100)(Mail)  # error
