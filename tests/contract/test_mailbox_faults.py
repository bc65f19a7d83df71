"""Each contract test of the mailbox notices a fault in what it is about."""

from collections import deque

import pytest

from contract_tests import QueueStorageContract
from durable_queue.mailbox import is_borrowing
from durable_queue_sqlite import SqliteQueueStorage


def takes_the_newest_first(storage):
    async def take(take=storage.consumer_mailbox.take):
        return (await take())[::-1]

    storage.consumer_mailbox.take = take


def withdraws_what_is_taken(storage):
    delete = storage.consumer_mailbox.delete
    storage.consumer_mailbox.delete = lambda request_id, **_: delete(request_id, force=True)


def commits_the_answer_first(storage):
    async def apply(changes, apply=storage.apply):
        await apply([])
        await apply(changes)

    storage.apply = apply


def hides_that_it_borrows(storage):
    async def acquire(acquire=storage.acquire_consumer):
        is_borrowing.set(False)
        await acquire()

    storage.acquire_consumer = acquire


def drops_the_news(storage):
    storage.consumer_mailbox.news = deque(maxlen=0)


@pytest.mark.parametrize(
    ("fault", "test"),
    [
        (takes_the_newest_first, "test_requests_are_taken_in_order"),
        (withdraws_what_is_taken, "test_a_request_is_withdrawn_or_taken"),
        (commits_the_answer_first, "test_an_answer_is_stored_with_its_effect"),
        (hides_that_it_borrows, "test_others_see_how_the_claim_is_held"),
        (drops_the_news, "test_a_request_waits_for_the_next_consumer"),
        (drops_the_news, "test_the_consumer_gets_news_of_others"),
    ],
)
async def test_a_broken_mailbox_fails(tmp_path, fault, test):
    def open_storage():
        storage = SqliteQueueStorage(tmp_path / "queue.db")
        fault(storage)
        return storage

    with pytest.raises(AssertionError):
        await getattr(QueueStorageContract(), test)(open_storage)
