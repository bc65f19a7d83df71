"""The entries of the cache in a store with keys."""

from datetime import UTC, datetime

import pytest

from durable_queue import MemoryQueueStorage, task
from durable_queue._core.rules import deleting
from durable_queue._core.rules.forgetting import UnderEveryKey
from durable_queue.encryption import Keys, cipher_of, new_key
from durable_queue.encryption._storage import EncryptedStorage
from durable_queue.storage import CacheEntry, Capability, ForwardingStorage, SaveEntry
from durable_queue.testing import run_until_idle
from tests.core.engine.common import sqlite_only
from tests.encryption.support import SECRET, both, files_with_secret, flipped, new, old, other
from tests.sqlite.support import execute

pytestmark = pytest.mark.medium


@task(cache=True)
async def shout(text: str) -> str:
    return text.upper()


async def is_hit(queue, text=SECRET):
    await queue.start()
    task_id = await queue.enqueue(shout.bind(text))
    await run_until_idle(queue)
    assert await queue.result(task_id) == text.upper()
    skipped = (await queue.get_task(task_id)).skipped
    await queue.stop()
    return skipped


@pytest.fixture
def make(make_queue, storage):
    if Capability.CACHE not in ForwardingStorage(storage).capabilities:
        pytest.skip("this storage has no cache")
    return lambda keys, **options: make_queue(tasks=[shout], encryption=keys, **options)


def entries(storage):
    return execute(storage.path, "SELECT name, text FROM remembered_calls")


@sqlite_only
async def test_the_file_has_neither_the_result_nor_a_name_that_others_can_compute(
    make, storage, tmp_path, tmp_path_factory
):
    """S29.10: the same call has another name without a key, and with another key."""
    assert [await is_hit(make(old)) for _ in range(2)] == [False, True]
    assert files_with_secret(tmp_path) == []

    stored = b"".join(file.read_bytes() for file in (tmp_path / "queue.db", tmp_path / "queue.db-wal"))
    assert entries(storage)[0][0].encode() in stored
    for keys in None, other:
        async with type(storage)(tmp_path_factory.mktemp("other") / "queue.db") as second:
            queue = make(keys, storage=second)
            await is_hit(queue)
            await queue.close()
            [(name, _)] = entries(second)
        assert name.encode() not in stored


@sqlite_only
@pytest.mark.parametrize("damage", ["altered", "moved", "plain"])
async def test_an_entry_that_does_not_decrypt_is_a_miss(make, storage, damage):
    """S29.8, S29.10: the call then replaces it."""
    await is_hit(make(None), "other")
    queue = make(old)
    for text in "other", SECRET:
        await is_hit(queue, text)
    (_, plain), (_, of_other), (name, text) = entries(storage)
    wrong = {"altered": flipped(text), "moved": of_other, "plain": plain}[damage]
    execute(storage.path, f"UPDATE remembered_calls SET text = '{wrong}' WHERE name = '{name}'")

    assert [await is_hit(queue) for _ in range(2)] == [False, True]


@pytest.mark.parametrize(("before", "during"), [(old, both), (None, new)], ids=["rotation", "turning on"])
async def test_reencrypt_drops_the_entries(make, storage, clock, monkeypatch, before, during):
    """S29.10: also if they take several batches; the cache then works with the new key."""
    monkeypatch.setattr(deleting, "_ENTRY_BATCH", 2)
    for text in SECRET, "b", "c":
        await is_hit(make(before), text)

    await make(during).reencrypt()

    assert await storage.purge_entries(clock.now(), 10) == 0
    assert [await is_hit(make(new)) for _ in range(2)] == [False, True]


@sqlite_only
async def test_no_plain_entry_is_left_after_reencrypt_and_compact(make, storage, tmp_path):
    """S29.10."""
    await is_hit(make(None))
    assert files_with_secret(tmp_path) != []

    await make(new).reencrypt()
    await storage.compact()

    assert files_with_secret(tmp_path) == []


async def test_a_new_key_empties_the_cache_of_a_function_without_cache_by(make):
    """S29.10."""
    assert [await is_hit(make(keys)) for keys in (old, both, both)] == [False, False, True]


async def test_the_entry_under_the_first_key_wins():
    """S29.10: release 0.6.0 has repeated the call after a new key, and so has left two entries."""
    storage, secrets = MemoryQueueStorage(), [new_key(), new_key()]
    layers = [EncryptedStorage(storage, cipher_of(Keys(keys))) for keys in (secrets, secrets[::-1])]
    for number, layer in enumerate(layers):
        await layer.agree(as_consumer=True)
        await layer.apply([SaveEntry(CacheEntry("name", str(number), datetime.now(UTC)))])

    assert [(await layer.get_entries(UnderEveryKey(["name"])))["name"].text for layer in layers] == ["0", "1"]


async def test_reencrypt_warns_only_of_a_function_with_cache_by(make, caplog):
    """S29.10."""

    @task(cache_by=lambda address: address)
    def send(address: str) -> None: ...

    queue = make(old)
    queue.register(send)

    await queue.reencrypt()

    [message] = caplog.messages
    assert "cache_by forgets the completed calls of" in message
