"""Supports subclasses and wrappers of the storage that were written before `capabilities` existed.

They pass some arguments through context variables, and use earlier names. See `durable_queue._compat`.
"""

from __future__ import annotations

from collections.abc import Callable

from durable_queue import mailbox
from durable_queue.storage import Answer, ExternalChanges, QueueStorage


def answers() -> list[Answer]:
    """Return the answers that belong to the `apply` under way."""
    return [Answer(request) for request in mailbox.answers.get()]


def is_borrowing() -> bool:
    """Whether the `acquire_consumer` under way stands for `borrow_consumer`."""
    return mailbox.is_borrowing.get()


def without_listener(requests: mailbox.Mailbox) -> Callable[[ExternalChanges], None]:
    """Return how to announce behind a wrapper that forwards the mailbox and not the listener."""
    return requests.news.append


def notify_lock_lost(storage: QueueStorage) -> Callable[..., Callable[[], bool] | None]:
    """Return `notify_lock_lost` by its earlier name, which a subclass may have overridden."""
    return storage.end_claim
