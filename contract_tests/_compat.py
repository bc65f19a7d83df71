"""What the suite allows an adapter that was written before storages declared their capabilities.

`ForwardingStorage` infers the capabilities of such an adapter and translates calls for it. The rest is here.
"""

from __future__ import annotations

from inspect import getattr_static
from typing import NoReturn

from contract_tests._report import not_checked
from durable_queue import QueueStorage
from durable_queue.storage import Capability, ExternalChanges, ForwardingStorage
from durable_queue.tasks import StoredTask


def is_earlier(storage: QueueStorage) -> bool:
    """Whether the capabilities of a storage, or of one that it wraps, are inferred."""
    if isinstance(storage, ForwardingStorage) and is_earlier(storage.inner):
        return True
    is_written = isinstance(getattr_static(storage, "capabilities"), (Capability, property))
    return not (is_written and isinstance(storage.capabilities, Capability))


def needs_declared(storage: QueueStorage, capability: Capability) -> None:
    """Skip the test for an earlier subclass, which has inherited a capability that is newer than itself."""
    if is_earlier(storage):
        not_checked(
            f"Capability.{capability.name}, which this adapter only inherits and the queue relies on",
            "Set the attribute capabilities on the storage class, with or without it",
        )


def skip_newer_rules() -> NoReturn:
    """Skip the test of a rule that is newer than an earlier adapter."""
    not_checked("declarations and newer rules", "Set the attribute capabilities on the storage class")


def take_news(storage: QueueStorage) -> list[ExternalChanges]:
    """Remove and return what an earlier adapter has appended to `Mailbox.news` instead of announcing it."""
    if storage.consumer_mailbox is None or not is_earlier(storage):
        return []
    news = storage.consumer_mailbox.news
    return [news.popleft() for _ in range(len(news))]


async def only_forwards_steps(storage: QueueStorage, task: StoredTask) -> bool:
    """Whether it is an earlier wrapper with methods for steps, around a storage that keeps none."""
    if is_earlier(storage):
        try:
            await storage.get_step_names(task)
        except NotImplementedError:
            return True
    return False


def check_earlier_flags(storage: QueueStorage) -> None:
    """Fail if `atomic` or `reads_ahead`, which the queue ignores beside a declaration, contradicts it."""
    for name, capability in ("atomic", Capability.ATOMIC), ("reads_ahead", Capability.READ_AHEAD):
        assert bool(getattr(storage, name)) == (capability in storage.capabilities), (
            f"`{name}` contradicts `capabilities`, and only the latter counts; delete `{name}`"
        )
