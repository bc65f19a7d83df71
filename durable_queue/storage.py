"""The interface between the queue and its storage.

A storage keeps, orders and finds records. It does not read the clock, settle dependencies or publish events: the
queue does that once for all adapters.

Every method is atomic on its own and safe against concurrent calls from the queue's event loop; cancelling a caller
never leaves half of it done. The queue treats any exception as a fault of the storage, and retries its own work.

The numbered clauses are in ``docs/maintainers/storage-contract.md``; `contract_tests.QueueStorageContract` checks them.
"""

lazy from durable_queue._core.model.states import Survey
lazy from durable_queue._core.model.tasks import Children
lazy from durable_queue._core.storage.capabilities import (
    Answer,
    CacheEntry,
    Capability,
    ExternalChanges,
    ForgetSteps,
    RelayLog,
    SaveEntry,
    SetLimitNotes,
    StorageListener,
)
lazy from durable_queue._core.storage.changes import (
    Change,
    Delete,
    KnownDependents,
    Preconditions,
    Save,
    TaskChange,
    Update,
    WriteConflictError,
)
lazy from durable_queue._core.storage.copies import BLANK as BLANK
lazy from durable_queue._core.storage.copies import freeze_checked as freeze_checked
lazy from durable_queue._core.storage.copies import thaw as thaw
lazy from durable_queue._core.storage.folding import fold_changes, fold_entries
lazy from durable_queue._core.storage.forwarding import ForwardingStorage
lazy from durable_queue._core.storage.inline import run_inline
lazy from durable_queue._core.storage.interface import PAGE_SIZE, QueueStorage, check_limit, pages
lazy from durable_queue._core.storage.keys import KeysInUse
lazy from durable_queue._core.storage.ordering import can_be_claimed, can_expire, indexed_key, ready_since
lazy from durable_queue._core.storage.under_way import CallsUnderWay
lazy from durable_queue._core.storage.values import (
    KeyHeads,
    ReadyHead,
    Rewrite,
    StoredMarker,
    StoredStep,
    TaskFilter,
)

__all__ = [
    "PAGE_SIZE",
    "Answer",
    "CacheEntry",
    "CallsUnderWay",
    "Capability",
    "Change",
    "Children",
    "Delete",
    "ExternalChanges",
    "ForgetSteps",
    "ForwardingStorage",
    "KeyHeads",
    "KeysInUse",
    "KnownDependents",
    "Preconditions",
    "QueueStorage",
    "ReadyHead",
    "RelayLog",
    "Rewrite",
    "Save",
    "SaveEntry",
    "SetLimitNotes",
    "StorageListener",
    "StoredMarker",
    "StoredStep",
    "Survey",
    "TaskChange",
    "TaskFilter",
    "Update",
    "WriteConflictError",
    "can_be_claimed",
    "can_expire",
    "check_limit",
    "fold_changes",
    "fold_entries",
    "indexed_key",
    "pages",
    "ready_since",
    "run_inline",
]
