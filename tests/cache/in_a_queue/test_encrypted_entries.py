"""The entries of the cache in a store with keys."""

import json
from contextlib import suppress
from itertools import count

import pytest

from durable_queue import EncryptionError, MemoryQueueStorage, StorageError, task
from durable_queue._core.rules import old_entries
from durable_queue._core.rules.old_entries import BEFORE_ALL
from durable_queue._core.util.envelope import key_id_of
from durable_queue.encryption import Keys, cipher_of, new_key
from durable_queue.encryption._cipher import entry_place
from durable_queue.encryption._entries import RING
from durable_queue.encryption._storage import EncryptedStorage
from durable_queue.storage import CacheEntry, Capability, ForwardingStorage, SaveEntry
from durable_queue.testing import FAKE_START, WRITES, run_until_idle
from tests.core.engine.common import sqlite_only
from tests.encryption.support import SECRET, both, files_with_secret, flipped, new, old, other
from tests.helpers.support import WithoutListOfEntries
from tests.sqlite.support import execute

pytestmark = pytest.mark.medium


@task(cache=True)
async def shout(text: str) -> str:
    return text.upper()


@task(cache_by=lambda text: text)
async def send(text: str) -> str:
    return text.upper()


async def is_hit(queue, text=SECRET, function=shout):
    await queue.start()
    task_id = await queue.enqueue(function.bind(text))
    await run_until_idle(queue)
    assert await queue.result(task_id) == text.upper()
    skipped = (await queue.get_task(task_id)).skipped
    await queue.stop()
    return skipped


@pytest.fixture
def make(make_queue, storage):
    if Capability.CACHE not in ForwardingStorage(storage).capabilities:
        pytest.skip("this storage has no cache")
    return lambda keys, **options: make_queue(tasks=[shout, send], encryption=keys, **options)


def entries(storage):
    return execute(storage.path, f"SELECT name, text FROM remembered_calls WHERE name != '{RING}'")


async def stored(storage):
    return await storage.get_entries([name for _, name, _ in await storage.list_entries(BEFORE_ALL, 100)])


async def hits(queue, texts=(SECRET,)):
    """Return whether the calls of both functions were hits; a set with one element if they agree."""
    return {await is_hit(queue, text, function) for text in texts for function in (shout, send)}


@sqlite_only
async def test_the_file_has_neither_the_result_nor_a_name_that_others_can_compute(
    make, storage, tmp_path, tmp_path_factory
):
    """S29.10: the same call has another name without a key, and with another key."""
    assert [await is_hit(make(old)) for _ in range(2)] == [False, True]
    assert files_with_secret(tmp_path) == []

    written = b"".join(file.read_bytes() for file in (tmp_path / "queue.db", tmp_path / "queue.db-wal"))
    assert entries(storage)[0][0].encode() in written
    for keys in None, other:
        async with type(storage)(tmp_path_factory.mktemp("other") / "queue.db") as second:
            queue = make(keys, storage=second)
            await is_hit(queue)
            await queue.close()
            [(name, _)] = entries(second)
        assert name.encode() not in written


@sqlite_only
@pytest.mark.parametrize("damage", ["altered", "moved", "plain"])
async def test_an_entry_that_does_not_decrypt_is_a_miss(make, storage, damage):
    """S29.8, S29.10: the call then replaces it."""
    await is_hit(make(None), "other")
    [(_, plain)] = entries(storage)
    queue = make(old)
    await is_hit(queue)
    (_, of_other), (name, text) = entries(storage)
    wrong = {"altered": flipped(text), "moved": of_other, "plain": plain}[damage]
    execute(storage.path, f"UPDATE remembered_calls SET text = '{wrong}' WHERE name = '{name}'")

    assert [await is_hit(queue) for _ in range(2)] == [False, True]


async def test_every_result_outlasts_encryption_a_second_key_and_reencrypt(
    make, storage, monkeypatch, caplog
):
    """S29.10: also if the entries take several batches."""
    monkeypatch.setattr(old_entries, "BATCH", 2)
    texts = []
    for keys in None, old, both:
        assert await hits(make(keys), texts) <= {True}
        texts.append(f"{SECRET} {len(texts)}")
        assert await hits(make(keys), texts[-1:]) == {False}

    await make(both).reencrypt()

    assert [key_id_of(entry.text) for entry in (await stored(storage)).values()] == new.ids * 7
    assert await hits(make(new), texts) == {True}
    assert caplog.messages == []


async def test_reencrypt_turns_encryption_on_and_keeps_the_results(make):
    """S29.10."""
    await hits(make(None))

    await make(new).reencrypt()

    assert await hits(make(new)) == {True}


@sqlite_only
@pytest.mark.parametrize("was_used", [False, True], ids=["new store", "store in use"])
async def test_a_plain_entry_that_comes_after_the_first_start_is_not_taken(make, storage, was_used):
    """S29.10: neither by a later start, nor by reencrypt, which deletes it."""
    elsewhere = MemoryQueueStorage()
    await hits(make(None, storage=elsewhere), "ab")
    if was_used:
        await hits(make(None), "c")
    queue = make(old)
    await queue.start()
    await queue.stop()
    for name, text, _ in (await stored(elsewhere)).values():
        execute(storage.path, f"INSERT INTO remembered_calls VALUES ('{name}', 0, '{text}')")

    assert await hits(make(old), "a") == {False}
    await make(both).reencrypt()
    assert {key_id_of(text) for _, text in entries(storage)} == {*new.ids}
    assert await hits(make(new), "b") == {False}


@pytest.mark.parametrize(("before", "after"), [(None, old), (old, both)], ids=["turning on", "second key"])
async def test_forget_finds_the_entries_before_any_start_with_the_key(make, before, after):
    """S29.24."""
    await hits(make(before), "ab")

    assert await make(after).forget([shout.bind("a"), send.bind("a")]) == 2

    assert [await hits(make(after), text) for text in "ab"] == [{False}, {True}]


async def test_forget_of_another_process_finds_the_entries_of_before(programs):
    """S29.24."""
    await hits(await programs.open(tasks=[shout, send]), "ab")
    consumer = await programs.open(tasks=[shout, send], encryption=old)
    second = await programs.open(tasks=[shout, send], encryption=both)
    await consumer.start()

    assert await programs.answer(second.forget([shout.bind("a"), send.bind("a")])) == 2

    await consumer.stop()
    assert [await hits(consumer, text) for text in "ab"] == [{False}, {True}]


async def test_forget_is_refused_without_a_key_that_is_in_use(make):
    """S29.24: it would overlook the entries of that key."""
    await hits(make(old), "a")
    await hits(make(both), "b")

    with pytest.raises(EncryptionError, match=new.ids[0]):
        await make(old).forget(send.bind("b"))


@sqlite_only
@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_damaged_ring_is_refused_until_the_cache_is_given_up(make, storage, is_deleted):
    """S29.10: otherwise every call would run again in silence."""
    await hits(make(old))
    text = flipped((await stored(storage))[RING].text)
    change = "DELETE FROM remembered_calls" if is_deleted else f"UPDATE remembered_calls SET text = '{text}'"
    execute(storage.path, f"{change} WHERE name = '{RING}'")

    with pytest.raises(EncryptionError, match=r"purge\(statuses=\[\], cache=True\)"):
        await make(old).start()
    await make(old).purge(statuses=[], cache=True)

    assert [await hits(make(old)) for _ in range(2)] == [{False}, {True}]


async def test_a_storage_that_cannot_list_keeps_its_results_and_refuses_reencrypt(make, storage):
    """S29.10: once its adapter has the two methods, the rotation keeps the results too."""
    earlier = WithoutListOfEntries(storage)
    await hits(make(None, storage=earlier), "ab")
    assert [await hits(make(old, storage=earlier), text) for text in "ac"] == [{True}, {False}]
    assert await make(old, storage=earlier).forget([shout.bind("b"), send.bind("b")]) == 2
    assert await hits(make(both, storage=earlier), "ac") == {True}
    keys = await storage.get_keys_in_use()

    with pytest.raises(EncryptionError, match="list_entries and delete_entries"):
        await make(both, storage=earlier).reencrypt()

    assert await storage.get_keys_in_use() == keys
    await make(both).reencrypt()
    assert [await hits(make(new), text) for text in "abc"] == [{True}, {False}, {True}]


@sqlite_only
async def test_no_plain_entry_is_left_after_reencrypt_and_compact(make, storage, tmp_path):
    """S29.10."""
    await is_hit(make(None))
    assert files_with_secret(tmp_path) != []

    await make(new).reencrypt()
    await storage.compact()

    assert files_with_secret(tmp_path) == []


def as_in_0_9_0(keys, name, text):
    cipher, place = cipher_of(keys), entry_place(name)
    return SaveEntry(CacheEntry(cipher.digest(place), cipher.encrypt(text, place), FAKE_START))


async def texts_in(storage, keys, names):
    found = await EncryptedStorage(storage, cipher_of(keys)).get_entries(names)
    return {name: entry.text for name, entry in found.items()}


@pytest.mark.parametrize("first", [0, 1])
async def test_the_entry_under_the_first_key_wins(first):
    """S29.10: release 0.6.0 has repeated the call after a new key, and so has left several entries."""
    storage, secrets = MemoryQueueStorage(), [new_key(), new_key()]
    await storage.apply([as_in_0_9_0(Keys([key]), "name", str(number)) for number, key in enumerate(secrets)])
    await storage.apply([SaveEntry(CacheEntry("name", '"plain"', FAKE_START))])
    keys = Keys([secrets[first], secrets[1 - first]])

    await EncryptedStorage(storage, cipher_of(keys)).agree(as_consumer=True)

    assert await texts_in(storage, keys, ["name"]) == {"name": str(first)}


async def test_an_altered_entry_of_0_9_0_stays_a_miss():
    """S29.10: it is adopted without a check, because its place is unknown then."""
    storage, entry = MemoryQueueStorage(), as_in_0_9_0(old, "name", json.dumps("x" * 100)).entry
    await storage.apply([SaveEntry(entry._replace(text=flipped(entry.text)))])

    await EncryptedStorage(storage, cipher_of(old)).agree(as_consumer=True)

    assert await texts_in(storage, old, ["name"]) == {}


async def test_the_key_of_0_9_0_leaves_the_ring_with_the_last_entry(make, storage):
    """S29.10."""

    async def ring():
        await make(new).reencrypt()
        return cipher_of(new).decrypt((await stored(storage))[RING].text, entry_place(RING))

    await storage.apply([as_in_0_9_0(old, "name", "1")])
    await make(both).reencrypt()
    assert old.ids[0] in await ring()

    await make(new).purge(cache=True)

    assert old.ids[0] not in await ring()


class Dying(ForwardingStorage):
    """Takes so many writes, and fails from then on."""

    def __init__(self, inner, writes):
        super().__init__(inner)
        self.writes = writes

    async def forward(self, name, method, /, *args, **options):
        self.writes -= name in WRITES
        if name in WRITES and self.writes < 0:
            raise StorageError("the program is dead")
        return await method(*args, **options)


async def test_a_crash_at_any_write_of_a_rotation_loses_no_entry(make_queue, monkeypatch):
    """S29.10: the entries are plain or of 0.9.0, so the rotation has to adopt them first."""
    monkeypatch.setattr(old_entries, "BATCH", 2)
    texts = {name: json.dumps(name) for name in "abcdef"}
    for writes in count():
        storage = MemoryQueueStorage()
        await storage.apply([SaveEntry(CacheEntry(name, texts[name], FAKE_START)) for name in "abc"])
        await storage.apply([as_in_0_9_0(old, name, texts[name]) for name in "def"])
        dying = Dying(storage, writes)
        with suppress(StorageError):
            await make_queue(storage=dying, encryption=both).reencrypt()
        assert await texts_in(storage, both, texts) == texts, writes

        await make_queue(storage=storage, encryption=both).reencrypt()

        assert await texts_in(storage, new, texts) == texts, writes
        assert [key_id_of(entry.text) for entry in (await stored(storage)).values()] == new.ids * 7
        if dying.writes >= 0:
            break
    assert writes > 6
