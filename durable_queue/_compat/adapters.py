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

_MEMORY, _FLAKY = "MemoryQueueStorage", "FlakyStorage"
_RELEASED = frozenset({"QueueStorage", _FLAKY, _MEMORY, "ReadOnlySqliteStorage", "SqliteQueueStorage"})
"""Our classes that had subclasses before they declared anything."""

_ORDER = Capability.IN_ORDER | Capability.STRICT_ORDER

_INFERRED_FROM = {
    "changes_elsewhere": Capability.SHARED,
    "has_markers": Capability.MARKERS,
    "save_steps": Capability.STEPS,
}


class _Inferred:
    """An attribute of an earlier class. Not a property, so that an instance can have its own of that name."""

    def __init__(self, infer: Callable[[Any, type], object], base: type) -> None:
        self._infer, self._base = infer, base

    def __get__(self, storage: Any, owner: type) -> Any:
        return self if storage is None else self._infer(storage, self._base)


class _Atomic:
    """`atomic` of a storage that does not set it; earlier programs read it from the class too."""

    def __get__(self, storage: Any, owner: Any) -> bool:
        if storage is None:
            declared = (owner._released_base or owner).capabilities  # noqa: SLF001 - of this module
            return not isinstance(declared, Capability) or Capability.ATOMIC in declared
        return Capability.ATOMIC in declared_by(storage)


class EarlierNames:
    """The members of `QueueStorage` that only earlier adapters and programs use."""

    atomic: ClassVar[bool] = cast(bool, _Atomic())
    consumed_by: weakref.ref[Any] | None = None
    """Holds `consumer_listener`, so that wrappers which forward this name forward the listener."""

    _released_base: ClassVar[type | None] = None
    """The one of `_RELEASED` that this class derives from, unless a class in between declares capabilities."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        base = next(filter(_declares, cls.__mro__))
        declares_nothing = base is not cls and _is_ours(base) and base.__name__ in _RELEASED
        cls._released_base = base if declares_nothing else None
        if declares_nothing:
            for name, infer in ("capabilities", _infer_capabilities), ("identity", _infer_identity):
                if _is_ours(_definer(cls, name)):
                    setattr(cls, name, _Inferred(infer, base))
        nearest = _definer(cls, "read_past", "read_ahead", "get_ready", "forward")
        if "read_past" not in vars(nearest) and not _is_ours(nearest):
            # An inherited `read_past` would bypass the reads of this class. The default is made of those reads.
            interface: Any = next(one for one in reversed(cls.__mro__) if "read_past" in vars(one))
            cast(Any, cls).read_past = interface.read_past

    @property
    def reads_ahead(self) -> bool:
        """Whether it has `Capability.READ_AHEAD`."""
        base = _earlier_base(self)
        return _reads_ahead(self, base) if base else Capability.READ_AHEAD in capabilities_of(self)

    def end_claim(self: Any, *, stays_open: bool = False) -> Callable[[], bool] | None:
        """The earlier name of `notify_lock_lost`."""
        return cast("Callable[[], bool] | None", self.notify_lock_lost(stays_open=stays_open))

    async def forget_steps(self: Any, task_ids: Collection[str], changes: Sequence[Any]) -> None:
        """Do what `apply` does with a `ForgetSteps` for each id."""
        if Capability.STEPS not in declared_by(self):
            raise NotImplementedError("this storage keeps no steps")
        base: Any = _earlier_base(self)
        if base and base.__name__ == _MEMORY:
            # Its subclasses have seen these changes in `apply`, and those of the others have not.
            await self.apply(changes)
            changes = ()
        await (base or type(self)).apply(self, [*changes, *map(ForgetSteps, task_ids)])


def _is_ours(cls: type) -> bool:
    return cls.__module__.partition(".")[0] in ("durable_queue", "durable_queue_sqlite")


def _declares(cls: type) -> bool:
    # Somebody else's property may return anything; `_earlier_base` asks it.
    found = vars(cls).get("capabilities")
    return isinstance(found, Capability) or (isinstance(found, property) and _is_ours(cls))


def _definer(cls: type, *names: str) -> type:
    return next(one for one in cls.__mro__ if not vars(one).keys().isdisjoint(names))


def _earlier_base(storage: Any) -> type | None:
    """Return the released class that an earlier storage derives from; None for one that declares capabilities."""
    base: type | None = storage._released_base  # noqa: SLF001 - of this module
    if base is None or isinstance(vars(storage).get("capabilities", type(storage).capabilities), _Inferred):
        return base
    return None if isinstance(storage.capabilities, Capability) else base


def _overrides(storage: Any, base: type, *names: str) -> bool:
    # Not decided when the class is made: a decorator or `__init__` may add methods later.
    return any(name in vars(storage) or _definer(type(storage), name) not in base.__mro__ for name in names)


def _inherited(storage: Any, base: type) -> Capability:
    declared = vars(base)["capabilities"]
    return cast(Capability, declared.__get__(storage) if isinstance(declared, property) else declared)


def _reads_ahead(storage: Any, base: type) -> bool:
    # A class that overrides only `get_ready` would be bypassed by the `read_ahead` that it inherits.
    nearest = _definer(type(storage), "read_ahead", "get_ready")
    if nearest in base.__mro__:
        return Capability.READ_AHEAD in _inherited(storage, base)
    return "read_ahead" in vars(nearest)


def _infer_capabilities(storage: Any, base: type) -> Capability:
    found = _inherited(storage, base)
    for name, capability in _INFERRED_FROM.items():
        if _overrides(storage, base, name):
            found |= capability
    if base.__name__ == _MEMORY and _overrides(storage, base, "apply", "save", "update"):
        # It may keep the records in a form of its own, which has no place for a newer field.
        found &= ~(Capability.METADATA | _ORDER)
    is_atomic = storage.atomic if _overrides(storage, base, "atomic") else Capability.ATOMIC in found
    reads = storage.reads_ahead if _overrides(storage, base, "reads_ahead") else _reads_ahead(storage, base)
    for capability, has_it in (
        (Capability.ATOMIC, is_atomic),
        (Capability.READ_AHEAD, reads),
        (Capability.REQUESTS, storage.consumer_mailbox is not None),
    ):
        found = found | capability if has_it else found & ~capability
    if not is_atomic or _overrides(storage, base, "apply", "forget_steps"):
        # Its `apply` knows three kinds of change, and `SaveEntry` is none of them.
        found &= ~Capability.CACHE
    if not is_atomic or _overrides(storage, base, "find_active_by_deduplication_key"):
        # Its own search knows nothing of `indexed_key`.
        found &= ~_ORDER
    return found


def _infer_identity(storage: Any, base: type) -> str | None:
    if base.__name__ == _FLAKY:
        return identity_of(storage.inner)
    with suppress(AttributeError, OSError, TypeError):
        path = Path(storage.path).resolve()
        return f"{socket.gethostname()} {path} {path.stat().st_ino}"
    return None


def is_earlier(storage: Any) -> bool:
    """Whether any of its capabilities is inferred."""
    return _earlier_base(storage) is not None or "atomic" in vars(storage)


def declared_by(storage: Any) -> Capability:
    """Return the capabilities that a storage declares or inherits, without the inferred ones."""
    base = _earlier_base(storage)
    return _inherited(storage, base) if base else capabilities_of(storage)


def capabilities_of(storage: Any) -> Capability:
    """Return `capabilities`, also of an earlier adapter that uses this name for something else."""
    found = storage.capabilities
    if isinstance(found, Capability):
        # Tests set `atomic` on an object to take the other path.
        if Capability.ATOMIC in found and vars(storage).get("atomic", True):
            return found if Capability.CHILDREN | Capability.IN_ORDER in found else found & ~_ORDER
        # A class that hides a capability may be older than others that need it.
        return found & ~(Capability.ATOMIC | Capability.CACHE | _ORDER)
    is_misspelt = isinstance(found, Collection) and any(isinstance(one, Capability) for one in found)
    if is_misspelt or (base := _earlier_base(storage)) is None:
        raise TypeError(
            f"{type(storage).__name__}.capabilities must be a Capability, not {type(found).__name__}; "
            "write Capability.ATOMIC | Capability.STEPS, or Capability.NONE"
        )
    return _infer_capabilities(storage, base)


def identity_of(storage: Any) -> str | None:
    """Return `identity`. An earlier adapter names its file in `path`; its own `identity` may be a login."""
    base = _earlier_base(storage)
    return _infer_identity(storage, base) if base else cast("str | None", storage.identity)


def _needs_translation(storage: Any, *names: str) -> bool:
    base = _earlier_base(storage)
    return base is not None and _overrides(storage, base, *names)


async def apply(storage: Any, changes: Sequence[Any]) -> Any:
    """Call `apply` with changes of any kind."""
    needs_translation = _needs_translation(storage, "apply", "forget_steps")
    if not needs_translation or not any(isinstance(change, (Answer, ForgetSteps)) for change in changes):
        return await storage.apply(changes)
    of_tasks = [change for change in changes if not isinstance(change, (Answer, ForgetSteps))]
    forgotten = [change.task_id for change in changes if isinstance(change, ForgetSteps)]
    token = answers.set([change.request for change in changes if isinstance(change, Answer)])
    try:
        return await (storage.forget_steps(forgotten, of_tasks) if forgotten else storage.apply(of_tasks))
    finally:
        answers.reset(token)


async def borrow_consumer(storage: Any) -> None:
    """Call `borrow_consumer`; or `acquire_consumer` without a mailbox, since nobody could tell the two apart."""
    if storage.consumer_mailbox is not None and not _needs_translation(storage, "acquire_consumer"):
        await storage.borrow_consumer()
        return
    token = is_borrowing.set(True)
    try:
        await storage.acquire_consumer()
    finally:
        is_borrowing.reset(token)


def news_of(storage: Any) -> deque[ExternalChanges]:
    """Return what an earlier adapter appends to instead of calling `StorageListener.announce`."""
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
