"""How a digest names a class or a function of this library: by its own name, and not by the file that has it.

A digest leaves out the private part of a module, so a new name counts as one of `durable_queue` wherever it is defined.

Up to 0.9.0, most names were defined in public modules. They keep those modules in digests, so that their entries stay
hits. The table is a stored format: its modules need not exist, and no new name belongs in it.
"""

import sys
from functools import reduce
from operator import or_
from typing import Any, get_args

OUR_PACKAGES = ("durable_queue", "durable_queue_sqlite")

_NAMES_OF_0_9_0 = {
    "durable_queue._methods": "BoundTaskMethod TaskMethod",
    "durable_queue._ordering": "can_be_claimed can_expire indexed_key ready_since",
    "durable_queue.adaptive": "AdaptiveConcurrency ConcurrencyDecision ConcurrencyReason SystemLoad",
    "durable_queue.batches": "batched for_one_item is_batched",
    "durable_queue.blocking": "BlockingQueue _blocking_form _enqueueing_form _waiting_form",
    "durable_queue.calls": "Call Declaration Output TaskId",
    "durable_queue.capabilities": """
        Answer CacheEntry Capability ExternalChanges ForgetSteps Request SaveEntry StorageListener
    """,
    "durable_queue.changes": "Delete KnownDependents Preconditions Save Update WriteConflictError",
    "durable_queue.clock": "FakeQueueClock QueueClock SystemQueueClock TimerHandle",
    "durable_queue.dask": "DaskRunner",
    "durable_queue.effects": """
        MemoryEffects marker_result note_marker second_marker step_of stored_step usual_converter
    """,
    "durable_queue.encryption": "Keys cipher_of new_key",
    "durable_queue.events": """
        EventsMissed QueueEvent QueueStorageFailure TaskCancelled TaskCompleted TaskEnqueued TaskEvent
        TaskFailed TaskHandedOff TaskPostponed TaskProgress TaskRetryScheduled TaskStarted
    """,
    "durable_queue.explanations": "Explanation ExplanationReason GroupExplanation ReasonKind",
    "durable_queue.functions": "TaskFunction _wrapped task",
    "durable_queue.gates": "ManualGate PollingGate",
    "durable_queue.graph": "TaskGraph",
    "durable_queue.health": """
        AttemptDurations Consumer DrainResult Outage ProgressReport QueueHealth RecoveryReport RunState
        Survey
    """,
    "durable_queue.letters": "DeadLetter DeadReason ReplayResult",
    "durable_queue.limits": "RateLimit",
    "durable_queue.mailbox": "Mailbox Stopwatch",
    "durable_queue.memory": "MemoryQueueStorage",
    "durable_queue.outcomes": "Completed Failed GateClosed HandedOff Interrupted Parked Postponed Requeued",
    "durable_queue.plans": "FunctionPlan RunPlan",
    "durable_queue.preview": "Preview",
    "durable_queue.queue": "DurableQueue _guard_public_coroutines",
    "durable_queue.retry": "RetryPolicy",
    "durable_queue.schedules": "Schedule ScheduleRule",
    "durable_queue.script": "forget plan run run_each",
    "durable_queue.serialization": "JsonText PayloadCodec",
    "durable_queue.serialization._codec": """
        _AttrsTask _DataclassTask _ModelTask encode_result make_converter task_type_name
    """,
    "durable_queue.signals": "BlockingStopping Stopping stop_on_signals",
    "durable_queue.storage": """
        CallsUnderWay ForwardingStorage KeyHeads KeysInUse QueueStorage ReadyHead StoredMarker StoredStep
        TaskFilter
    """,
    "durable_queue.storage._folding": "fold_changes fold_entries",
    "durable_queue.storage._inline": "run_inline",
    "durable_queue.storage._interface": "check_limit pages",
    "durable_queue.submission": "Lookups Submission Submitter TransactionReader",
    "durable_queue.tasks": """
        Children DependencyFailurePolicy StoredTask TaskFailure TaskStatus effect_key format_instant
        from_micros to_micros
    """,
    "durable_queue_sqlite.effects": "SqliteEffects",
    "durable_queue_sqlite.enqueuer": "SqliteEnqueuer",
    "durable_queue_sqlite.read_only": "ReadOnlySqliteStorage",
    "durable_queue_sqlite.storage": "SqliteQueueStorage",
}
_STORED_MODULES = {name: module for module, names in _NAMES_OF_0_9_0.items() for name in names.split()}

_LATER_FIELDS = {
    "StoredTask": ("is_reserve", "graph_digest", "limits_from", "lacks_call"),
    "ReplayResult": ("too_late",),
    "ScheduleRule": ("has_function", "is_declared", "makes_up", "set_back_from"),
}
"""The fields that a class has gained since 0.9.0. They would change the digest of each of its instances."""

_LATER_MEMBERS = {
    ("durable_queue._core.storage.changes", "Change"): ("SetLimitNotes",),
    ("durable_queue.testing._flaky_storage", "OPERATIONS"): (
        "get_limit_notes",
        "list_entries",
        "delete_entries",
    ),
    ("durable_queue.testing._flaky_storage", "WRITES"): ("delete_entries",),
}
"""The members that a public union or set has gained since 0.9.0, by the module that defines it and its name."""


def later_fields(module: str, qualified_name: str) -> tuple[str, ...]:
    """Return the fields of a class that a digest leaves out."""
    return _LATER_FIELDS.get(qualified_name, ()) if module.partition(".")[0] in OUR_PACKAGES else ()


def without_later_members(value: Any) -> Any:
    """Return a union or a frozenset of this library as 0.9.0 had it, and any other one unchanged."""
    for (module, name), later in _LATER_MEMBERS.items():
        if value is getattr(sys.modules.get(module), name, None):
            if isinstance(value, frozenset):
                return value.difference(later)
            return reduce(or_, (member for member in get_args(value) if member.__name__ not in later))
    return value


def module_in_digests(module: str, qualified_name: str) -> str:
    """Return what a digest has for the module of a class or a function."""
    if module.partition(".")[0] not in OUR_PACKAGES:
        return module
    return _STORED_MODULES.get(qualified_name.partition(".")[0], module)
