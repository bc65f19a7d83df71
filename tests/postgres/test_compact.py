"""`compact` returns space, and says so if it could not remove the earlier texts."""

import asyncio

import pytest

from durable_queue import StorageError, TaskStatus
from durable_queue._core.engine.queue_base import engine_of
from durable_queue.postgres import _compacting
from tests.encryption.support import SECRET, echo, new
from tests.helpers.support import Work
from tests.helpers.waiting import eventually


async def test_compact_returns_the_space_of_deleted_tasks(program):
    queue = await program(lambda work, context: None)
    await queue.enqueue_all([Work()] * 500, group="old")
    await queue.cancel_group("old")
    await queue.purge(statuses=[TaskStatus.CANCELLED], older_than=0)
    await queue.start()

    assert await engine_of(queue).storage.inner.compact() > 100_000
    await queue.result(await queue.enqueue(Work()))


@pytest.fixture
def file_has_secret(postgres, schema):
    def look():
        postgres.execute("CHECKPOINT")
        [(data,)] = postgres.execute(f"SELECT pg_read_binary_file(pg_relation_filepath('{schema}.tasks'))")
        return SECRET.encode() in data

    return look


@pytest.mark.parametrize(
    ("isolation", "statement"), [("READ COMMITTED", "CREATE TABLE other ()"), ("REPEATABLE READ", "SELECT")]
)
async def test_an_older_transaction_keeps_the_plain_texts_until_it_ends(
    program, connect, postgres, file_has_secret, monkeypatch, isolation, statement
):
    """S28.9."""
    plain = await program(tasks=[echo])
    await plain.enqueue(echo.bind(SECRET))
    queue, db = await program(encryption=new), await connect(isolation)
    await db.execute(statement)
    await queue.reencrypt()

    monkeypatch.setattr(_compacting, "PATIENCE", 0)
    with pytest.raises(StorageError, match="an open transaction may still read"):
        await engine_of(plain).storage.inner.compact()
    assert file_has_secret()

    monkeypatch.setattr(_compacting, "PATIENCE", 90)
    reports, asked = engine_of(plain).storage.inner._opened.reports, []
    fetch = reports.fetch
    monkeypatch.setattr(reports, "fetch", lambda text, values: asked.append(text) or fetch(text, values))
    compact = asyncio.ensure_future(engine_of(plain).storage.inner.compact())
    await eventually(lambda: asked.count(_compacting._OLDER_READERS) > 1)
    await db.rollback()
    await compact
    assert not file_has_secret()
