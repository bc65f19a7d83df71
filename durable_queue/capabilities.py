"""What a storage may offer beyond its thirteen methods, and the values that it then exchanges with the queue."""

lazy from durable_queue._core.storage.capabilities import (
    MAX_ARRIVALS,
    Answer,
    CacheEntry,
    Capability,
    ExternalChanges,
    ForgetSteps,
    Request,
    SaveEntry,
    StorageListener,
)

__all__ = [
    "MAX_ARRIVALS",
    "Answer",
    "CacheEntry",
    "Capability",
    "ExternalChanges",
    "ForgetSteps",
    "Request",
    "SaveEntry",
    "StorageListener",
]
