"""Supports subclasses and wrappers of the storage that were written before `capabilities` existed.

They pass some arguments through context variables, and use earlier names. See `durable_queue._compat`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from durable_queue import mailbox
from durable_queue.storage import Answer, Change, ExternalChanges, QueueStorage


def with_answers(changes: Sequence[Change]) -> list[Change]:
    """Return a copy of the changes of the `apply` under way, with the answers that belong to it."""
    requests = mailbox.answers.get()
    return [*changes, *map(Answer, requests)] if requests else [*changes]


def is_borrowing() -> bool:
    """Whether the `acquire_consumer` under way stands for `borrow_consumer`."""
    return mailbox.is_borrowing.get()


def without_listener(requests: mailbox.Mailbox) -> Callable[[ExternalChanges], None]:
    """Return how to announce behind a wrapper that forwards the mailbox and not the listener."""
    return requests.news.append


def notify_lock_lost(storage: QueueStorage) -> Callable[..., Callable[[], bool] | None]:
    """Return `notify_lock_lost` by its earlier name, which a subclass may have overridden."""
    return storage.end_claim
