"""The interface between the queue and its storage.

A storage keeps, orders and finds records. It does not read the clock, settle dependencies or publish events: the
queue does that once for all adapters.

Every method is atomic on its own and safe against concurrent calls from the queue's event loop; cancelling a caller
never leaves half of it done. The queue treats any exception as a fault of the storage, and retries its own work.

The numbered clauses are in ``docs/maintainers/storage-contract.md``; `contract_tests.QueueStorageContract` checks them.
"""

from durable_queue._states import Survey
from durable_queue._util.exports import set_module
from durable_queue.capabilities import (
    Answer,
    CacheEntry,
    Capability,
    ExternalChanges,
    ForgetSteps,
    SaveEntry,
    StorageListener,
)
from durable_queue.changes import (
    Change,
    Delete,
    KnownDependents,
    Preconditions,
    Save,
    TaskChange,
    Update,
    WriteConflictError,
)

# These four are only for the library and its SQLite adapter. They skip the converters of `StoredTask`.
from durable_queue.storage._copies import BLANK as BLANK
from durable_queue.storage._copies import freeze as freeze
from durable_queue.storage._copies import freeze_checked as freeze_checked
from durable_queue.storage._copies import thaw as thaw
from durable_queue.storage._folding import fold_changes, fold_entries
from durable_queue.storage._forwarding import ForwardingStorage
from durable_queue.storage._inline import run_inline
from durable_queue.storage._interface import PAGE_SIZE, QueueStorage, check_limit, pages
from durable_queue.storage._keys import KeysInUse
from durable_queue.storage._ordering import can_be_claimed, can_expire, indexed_key, ready_since
from durable_queue.storage._under_way import CallsUnderWay
from durable_queue.storage._values import KeyHeads, ReadyHead, Rewrite, StoredMarker, StoredStep, TaskFilter
from durable_queue.tasks import Children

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
    "Rewrite",
    "Save",
    "SaveEntry",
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

set_module(
    __name__,
    CallsUnderWay,
    ForwardingStorage,
    KeyHeads,
    KeysInUse,
    QueueStorage,
    ReadyHead,
    StoredMarker,
    StoredStep,
    TaskFilter,
)
