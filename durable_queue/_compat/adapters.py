"""Adapters, wrappers and subclasses that were written before storages declared their capabilities.

Such a class knows three kinds of change, so answers and temporary locks reach it through two context variables, and
steps are deleted by `forget_steps`. Its capabilities are inferred from what it overrides. A class leaves all this
behind by declaring `capabilities`.
"""

from __future__ import annotations

import socket
import weakref
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, cast

from durable_queue.capabilities import (
    Answer,
    Capability,
    ExternalChanges,
    ForgetSteps,
    Request,
    StorageListener,
)

answers: ContextVar[Sequence[Request]] = ContextVar("durable_queue_answers", default=())
"""Inside `apply`, which may then have no changes: requests that replace the stored ones in the same transaction."""

is_borrowing = ContextVar("durable_queue_is_borrowing", default=False)
"""True inside an `acquire_consumer` that stands for `borrow_consumer`."""

_MEMORY = "MemoryQueueStorage"
_RELEASED = frozenset(
    {"QueueStorage", "FlakyStorage", _MEMORY, "ReadOnlySqliteStorage", "SqliteQueueStorage"}
)
"""Our classes that had subclasses before they declared anything."""

_INFERRED_FROM = {
    "changes_elsewhere": Capability.SHARED,
    "has_markers": Capability.MARKERS,
    "save_steps": Capability.STEPS,
}


class _Inferred:
    """What is known of a class that declares no capabilities, below one of the `_RELEASED` classes."""

    def __init__(self, cls: type, base: type) -> None:
        below = cls.__mro__[: cls.__mro__.index(base)]
        self.base = base
        self.overridden = {name for one in below for name in vars(one)}
        self._added = Capability.NONE
        for name in self.overridden & _INFERRED_FROM.keys():
            self._added |= _INFERRED_FROM[name]
        # A class that overrides only `get_ready` would be bypassed by the `read_ahead` that it inherits.
        nearest = next((vars(one) for one in below if vars(one).keys() & {"read_ahead", "get_ready"}), None)
        self._reads_ahead = None if nearest is None else "read_ahead" in nearest

    def capabilities(self, storage: Any) -> Capability:
        found = self.inherited(storage) & ~(Capability.ATOMIC | Capability.READ_AHEAD | Capability.REQUESTS)
        for capability, has_it in (
            (self._added, True),
            (Capability.ATOMIC, storage.atomic),
            (Capability.READ_AHEAD, storage.reads_ahead),
            (Capability.REQUESTS, storage.consumer_mailbox is not None),
        ):
            if has_it:
                found |= capability
        return found

    def inherited(self, storage: Any) -> Capability:
        declared = vars(self.base)["capabilities"]
        return cast(Capability, declared.__get__(storage) if isinstance(declared, property) else declared)

    def reads_ahead(self, storage: Any) -> bool:
        if self._reads_ahead is None:
            return Capability.READ_AHEAD in self.inherited(storage)
        return self._reads_ahead


class _InferredCapabilities:
    """`capabilities` of such a class. Not a property, so that an instance can still declare its own."""

    def __get__(self, storage: Any, owner: Any) -> Any:
        return self if storage is None else owner._inferred.capabilities(storage)  # noqa: SLF001 - of this module


class _Atomic:
    """`atomic` of a storage that does not set it; earlier programs read it from the class too."""

    def __get__(self, storage: Any, owner: Any) -> bool:
        inferred = owner._inferred  # noqa: SLF001 - of this module
        if storage is None:
            declared = (inferred.base if inferred else owner).capabilities
            return not isinstance(declared, Capability) or Capability.ATOMIC in declared
        return Capability.ATOMIC in declared_by(storage)


class EarlierNames:
    """The members of `QueueStorage` that only earlier adapters and programs use."""

    atomic: ClassVar[bool] = cast(bool, _Atomic())
    consumed_by: weakref.ref[Any] | None = None
    """Holds `consumer_listener`, so that wrappers which forward this name forward the listener."""

    _inferred: ClassVar[_Inferred | None] = None

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        base = next(one for one in cls.__mro__ if _declares(one))
        is_earlier = (
            base is not cls and base.__name__ in _RELEASED and base.__module__.startswith("durable_queue")
        )
        cls._inferred = _Inferred(cls, base) if is_earlier else None
        if cls._inferred and isinstance(
            cast(Any, cls).capabilities, (Capability, property, _InferredCapabilities)
        ):
            cast(Any, cls).capabilities = _InferredCapabilities()

    @property
    def reads_ahead(self) -> bool:
        """Whether it has `Capability.READ_AHEAD`."""
        inferred = _inference_for(self)
        return inferred.reads_ahead(self) if inferred else Capability.READ_AHEAD in capabilities_of(self)

    def end_claim(self: Any, *, stays_open: bool = False) -> Callable[[], bool] | None:
        """The earlier name of `notify_lock_lost`."""
        return cast("Callable[[], bool] | None", self.notify_lock_lost(stays_open=stays_open))

    async def forget_steps(self: Any, task_ids: Collection[str], changes: Sequence[Any]) -> None:
        """Do what `apply` does with a `ForgetSteps` for each id."""
        if Capability.STEPS not in declared_by(self):
            raise NotImplementedError("this storage keeps no steps")
        inferred = _inference_for(self)
        base: Any = inferred.base if inferred else type(self)
        if inferred and base.__name__ == _MEMORY:
            # Its subclasses have seen these changes in `apply`, and those of the others have not.
            await self.apply(changes)
            changes = ()
        await base.apply(self, [*changes, *map(ForgetSteps, task_ids)])


def _declares(cls: type) -> bool:
    return isinstance(vars(cls).get("capabilities"), (Capability, property))


def _inference_for(storage: Any) -> _Inferred | None:
    inferred: _Inferred | None = storage._inferred  # noqa: SLF001 - of this module
    return None if inferred is None or isinstance(vars(storage).get("capabilities"), Capability) else inferred


def _overrides(storage: Any, *names: str) -> bool:
    inferred = _inference_for(storage)
    return inferred is not None and not inferred.overridden.isdisjoint(names)


def declared_by(storage: Any) -> Capability:
    """Return the capabilities that a storage declares or inherits, without the inferred ones."""
    inferred = _inference_for(storage)
    return inferred.inherited(storage) if inferred else capabilities_of(storage)


def capabilities_of(storage: Any) -> Capability:
    """Return `capabilities`, also of an earlier adapter that uses this name for something else."""
    found = storage.capabilities
    if isinstance(found, Capability):
        return found
    is_misspelt = isinstance(found, Collection) and any(isinstance(one, Capability) for one in found)
    if is_misspelt or (inferred := _inference_for(storage)) is None:
        raise TypeError(
            f"{type(storage).__name__}.capabilities must be a Capability, not {type(found).__name__}; "
            "write Capability.ATOMIC | Capability.STEPS, or Capability.NONE"
        )
    return inferred.capabilities(storage)


def identity_of(storage: Any) -> str | None:
    """Return `identity`; an earlier adapter could name its file in `path`."""
    inferred = _inference_for(storage)
    # A subclass of the memory storage may keep its records in a file, beyond the life of the object.
    is_inherited = inferred and inferred.base.__name__ == _MEMORY and "identity" not in inferred.overridden
    if isinstance(storage.identity, str) and not is_inherited:
        return storage.identity
    with suppress(AttributeError, OSError, TypeError):
        path = Path(storage.path).resolve()
        return f"{socket.gethostname()} {path} {path.stat().st_ino}"
    return None


async def apply(storage: Any, changes: Sequence[Any]) -> Any:
    """Call `apply` with changes of any kind."""
    is_earlier = _overrides(storage, "apply", "forget_steps")
    if not is_earlier or not any(isinstance(change, (Answer, ForgetSteps)) for change in changes):
        return await storage.apply(changes)
    of_tasks = [change for change in changes if not isinstance(change, (Answer, ForgetSteps))]
    forgotten = [change.task_id for change in changes if isinstance(change, ForgetSteps)]
    token = answers.set([change.request for change in changes if isinstance(change, Answer)])
    try:
        return await (storage.forget_steps(forgotten, of_tasks) if forgotten else storage.apply(of_tasks))
    finally:
        answers.reset(token)


async def borrow_consumer(storage: Any) -> None:
    """Call `borrow_consumer`."""
    if not _overrides(storage, "acquire_consumer"):
        await storage.borrow_consumer()
        return
    token = is_borrowing.set(True)
    try:
        await storage.acquire_consumer()
    finally:
        is_borrowing.reset(token)


def inbox_for(storage: Any) -> deque[ExternalChanges]:
    """Return where a queue collects what is announced; an earlier adapter appends to its mailbox's `news`."""
    return deque() if storage.consumer_mailbox is None else storage.consumer_mailbox.news


class _EarlierConsumer(StorageListener):
    """An object with `lose_claim`, which tests of earlier adapters put into `consumed_by`."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer

    def wake(self, waiting: Collection[str] = ()) -> None:
        pass

    def announce(self, changes: ExternalChanges) -> None:
        pass

    def lock_lost(self, *, stays_open: bool = False) -> Callable[[], bool]:
        return cast(
            "Callable[[], bool]", self._consumer.lose_claim(**({"stays_open": True} if stays_open else {}))
        )


def listener_in(reference: weakref.ref[Any] | None) -> StorageListener | None:
    """Return the listener that a `consumed_by` holds."""
    found = None if reference is None else reference()
    return found if found is None or isinstance(found, StorageListener) else _EarlierConsumer(found)


class _WithDefaults:
    def __init__(self, lookups: object, defaults: type) -> None:
        self._lookups, self._defaults = lookups, defaults

    def __getattr__(self, name: str) -> Any:
        if name != "capabilities" and hasattr(self._lookups, name):
            return getattr(self._lookups, name)
        default = getattr(self._defaults, name)
        return partial(default, self) if callable(default) else default


def with_defaults(lookups: object, reader: type) -> object:
    """Return `Lookups` with all members of a `TransactionReader`; earlier ones had no base class."""
    return lookups if reader in type(lookups).__mro__ else _WithDefaults(lookups, reader)
