"""What a storage declares in `capabilities`, and the checks that the declaration fits the storage."""

from itertools import takewhile

from durable_queue._core.storage.capabilities import Capability
from durable_queue._core.storage.interface import QueueStorage

NEEDS = {
    Capability.STEPS: Capability.ATOMIC,
    Capability.CHILDREN: Capability.ATOMIC,
    Capability.REQUESTS: Capability.ATOMIC | Capability.SHARED,
    Capability.CACHE: Capability.ATOMIC,
    Capability.LIMIT_NOTES: Capability.ATOMIC,
    Capability.RELAY: Capability.ATOMIC | Capability.READ_AHEAD,
    Capability.IN_ORDER: Capability.ATOMIC | Capability.CHILDREN,
    Capability.STRICT_ORDER: Capability.ATOMIC | Capability.CHILDREN | Capability.IN_ORDER,
}

IGNORED_ALONE = (
    Capability.CACHE
    | Capability.IN_ORDER
    | Capability.STRICT_ORDER
    | Capability.LIMIT_NOTES
    | Capability.RELAY
)
"""These are ignored while a capability that they need is missing. The others in `NEEDS` are refused then."""

_NEEDS_OF_IGNORED = NEEDS[Capability.STRICT_ORDER] | NEEDS[Capability.RELAY]


def capabilities_of(storage: QueueStorage) -> Capability:
    """Return the capabilities that the queue may rely on.

    Raises:
        TypeError: `capabilities` is not a `Capability`.
    """
    declared = storage.capabilities
    if not isinstance(declared, Capability):
        raise TypeError(
            f"{type(storage).__name__}.capabilities must be a Capability, not {type(declared).__name__}; "
            "write Capability.ATOMIC | Capability.STEPS, or Capability.NONE"
        )
    if _NEEDS_OF_IGNORED in declared:
        # Each enqueue in an application's transaction comes here, and operations on flags are slow.
        return declared
    for capability in IGNORED_ALONE:
        if NEEDS[capability] not in declared:
            declared &= ~capability
    return declared


def check_needs(storage: QueueStorage) -> None:
    """Raise TypeError unless each capability of a storage has what it needs."""
    name, declared = type(storage).__name__, capabilities_of(storage)
    if unmet := [
        f"{one} without {needs & ~declared}"
        for one, needs in NEEDS.items()
        if one in declared and needs not in declared
    ]:
        raise TypeError(f"{name} declares {', and '.join(unmet)}; declare both or neither")
    if (Capability.REQUESTS in declared) != (storage.consumer_mailbox is not None):
        raise TypeError(f"{name} must have both Capability.REQUESTS and a consumer_mailbox, or neither")


def check_overrides(storage: QueueStorage) -> None:
    """Raise TypeError if the queue would ignore a method because of capabilities that its class inherits."""
    if "capabilities" in vars(storage):
        return
    name, inherited = type(storage).__name__, capabilities_of(storage)
    undeclared_classes = takewhile(lambda cls: "capabilities" not in vars(cls), type(storage).__mro__)
    overridden = {member for cls in undeclared_classes for member in vars(cls)}
    for method, capability in ("changes_elsewhere", Capability.SHARED), ("get_markers", Capability.MARKERS):
        if method in overridden and capability not in inherited:
            raise TypeError(
                f"{name} overrides {method}, which the queue calls only with {capability}; "
                f"set {name}.capabilities, with or without it"
            )
    if "get_ready" in overridden and "read_ahead" not in overridden and Capability.READ_AHEAD in inherited:
        raise TypeError(
            f"{name} overrides get_ready, but inherits Capability.READ_AHEAD, so the queue calls read_ahead instead; "
            f"override that too, or set {name}.capabilities without READ_AHEAD"
        )
