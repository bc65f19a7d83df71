"""What is public, written out by hand: a name that goes or changes breaks users, so it breaks a test first."""

import importlib.resources
import inspect
from typing import Any

import pytest

import contract_tests
import durable_queue
import durable_queue.testing
import durable_queue_sqlite
from durable_queue import DurableQueue, QueueClock, QueueStorage, RetryPolicy, TaskContext, TaskGraph
from durable_queue_sqlite import SqliteEffects, SqliteEnqueuer, SqliteQueueStorage

pytestmark = pytest.mark.slow

DURABLE_QUEUE = {
    *("AdaptiveConcurrency", "ConcurrencyDecision", "ConcurrencyReason", "SystemLoad"),
    *("Capability", "ForwardingStorage", "ManualGate", "Outage", "PollingGate", "RateLimit"),
    *("Middleware", "EncryptionError", "DecryptionError"),
    *("DurableQueue", "QueueStorage", "MemoryQueueStorage", "StoredTask", "TaskStatus", "TaskFailure"),
    *("RetryPolicy", "DependencyFailurePolicy", "TaskContext", "TaskGraph", "QueueClock", "SystemQueueClock"),
    *("FakeQueueClock", "RunState", "DrainResult", "Subscription", "Save", "Update", "Delete"),
    *("QueueEvent", "TaskEnqueued", "TaskStarted", "TaskRetryScheduled", "TaskCompleted", "TaskFailed"),
    *("TaskCancelled", "TaskHandedOff", "TaskProgress", "QueueStorageFailure", "EventsMissed"),
    *("DurableQueueError", "QueueStateError", "QueueClosedError", "QueueInUseError", "TaskStateError"),
    *("TaskNotFoundError", "TaskAlreadyExistsError", "UnknownTaskTypeError", "DuplicateTaskTypeError"),
    *("PayloadError", "DependencyCycleError", "DependencyFailedError", "TaskCancelledError"),
    *("TaskInterruptedError", "TaskExpiredError", "TaskTimeoutError", "HandOffError", "HandOffExpiredError"),
    *("StorageError", "CorruptRecordError", "SchemaTooNewError", "EffectDoneError"),
    *("Schedule", "ScheduleRule"),
    *("AttemptDurations", "ProgressReport", "QueueHealth", "RecoveryReport"),
    *("Explanation", "GroupExplanation", "ExplanationReason", "ReasonKind"),
    *("DeadLetter", "DeadReason", "Recurring", "ReplayResult", "TaskParkedError", "TaskStoppedError"),
    *("BlockingQueue", "BlockingSubscription", "stop_on_signals"),
    *("Consumer", "Preview", "TaskPostponed", "Task", "TaskEvent", "TaskFailedError"),
    *("Call", "TaskFunction", "TaskId", "task", "batched", "run"),
    *("run_each", "RetryAfter", "plan", "forget", "RunPlan", "FunctionPlan"),
}
TESTING = {
    *("FAKE_START", "OPERATIONS", "WRITES", "CollectedEvents", "FakeQueueClock", "FlakyStorage", "Gate"),
    "MemoryEffects",
    *("advance", "collect_events", "crash", "run_until_idle"),
    *("EnqueuedTask", "SimulatedClock", "enqueued", "simulate"),
    *("Crashes", "FakeTaskContext", "each_crash", "make_context", "outline"),
}
CONTRACT_TESTS = {
    "CauseOutage",
    "Damage",
    "LoseClaim",
    "OpenStorage",
    "QueueStorageContract",
    "WriteMarker",
    "make_task",
}


@pytest.mark.parametrize(
    ("module", "names"),
    [
        (durable_queue, DURABLE_QUEUE),
        (durable_queue.testing, TESTING),
        (
            durable_queue_sqlite,
            {"ReadOnlySqliteStorage", "SqliteEffects", "SqliteEnqueuer", "SqliteQueueStorage"},
        ),
        (contract_tests, CONTRACT_TESTS),
    ],
    ids=lambda value: getattr(value, "__name__", None),
)
def test_the_public_names_are_these(module, names):
    """The public names of each package, sorted, each of them there and documented."""
    assert set(module.__all__) == names
    assert len(module.__all__) == len(names)
    for name in names:
        value = getattr(module, name)
        if inspect.isclass(value) or inspect.isfunction(value):
            assert (value.__doc__ or "").strip(), f"{name} has no docstring"


@pytest.mark.parametrize("module", ["durable_queue", "durable_queue_sqlite", "contract_tests"])
def test_the_packages_say_that_they_are_typed(module):
    """Type checkers of users read the annotations: each package has its marker."""
    assert importlib.resources.files(module).joinpath("py.typed").is_file()


def parameters(function: Any) -> str:
    """The parameters of a function as one writes them, without annotations and defaults."""
    names: list[str] = []
    for parameter in inspect.signature(function).parameters.values():
        if parameter.name in ("self", "cls"):
            continue
        prefix = {parameter.VAR_POSITIONAL: "*", parameter.VAR_KEYWORD: "**"}.get(parameter.kind, "")
        if parameter.kind is parameter.KEYWORD_ONLY and not any(name.startswith("*") for name in names):
            names.append("*")
        names.append(prefix + parameter.name)
    return ", ".join(names)


SIGNATURES = {
    DurableQueue.__init__: (
        "storage, *, tasks, schedules, clock, max_concurrent_tasks, storage_retry_delay, random_fraction, "
        "id_generator, max_interruptions, converter, stop_grace, retention, on_unknown_type, failure_history, "
        "rerun_interrupted, standby, middleware, capture, encryption, gates, log_tracebacks, "
        "max_tasks_per_process, process_initializer, resolve_type, start, relay"
    ),
    DurableQueue.register: (
        "task_class, handler, *, type, retries, retry_policy, retry_if, retry_delay, timeout, rerun_interrupted, "
        "max_concurrent, rate_limit, limit_by, requires, defer_on, version, migrate, replace, run_in, cache, "
        "cache_by"
    ),
    DurableQueue.handler: "task_class, **options",
    DurableQueue.enqueue: "task, **options",
    DurableQueue.enqueue_all: "tasks, **options",
    DurableQueue.enqueue_chain: "tasks, **options",
    DurableQueue.enqueue_graph: "graph, *, key, group",
    DurableQueue.set_max_concurrent_tasks: "n",
    DurableQueue.start: "*, paused",
    DurableQueue.pause: "",
    DurableQueue.resume: "",
    DurableQueue.stop: "*, grace",
    DurableQueue.close: "*, grace",
    DurableQueue.drain: "*, within, timeout, retries",
    DurableQueue.result: "task_id, *, as_type, timeout",
    DurableQueue.wait_group: "group, *, timeout",
    DurableQueue.as_completed: "task_ids, *, timeout",
    DurableQueue.wait_all: "task_ids, *, group, timeout",
    DurableQueue.wait: "task_id, *, timeout",
    DurableQueue.cancel: "task_id, *, force",
    DurableQueue.cancel_group: "group, *, force",
    DurableQueue.retry: "task_id, *, retry_policy, dependents, fresh, causes",
    DurableQueue.retry_group: "group, *, newer_than, retry_policy",
    DurableQueue.reschedule: "task_id, *, delay, run_at, priority",
    DurableQueue.dead_letters: "*, limit, after, reason",
    DurableQueue.replay: "task_id, *, reason, dependents",
    DurableQueue.delete: "task_id",
    DurableQueue.forget: "calls",
    DurableQueue.purge: "*, statuses, older_than, cache",
    DurableQueue.get_task: "task_id",
    DurableQueue.get_tasks: "*, status, type, group, tree, name, only_held, newest_first, limit, after",
    DurableQueue.counts: "*, group, tree",
    DurableQueue.groups: "*, limit, after",
    DurableQueue.complete_hand_off: "task_id, *, reference, result",
    DurableQueue.fail_hand_off: "task_id, error, *, reference",
    DurableQueue.hand_offs: "",
    DurableQueue.schedule: (
        "name, task, *, every, cron, timezone, retry_policy, priority, expires_in, try_for"
    ),
    DurableQueue.reencrypt: "",
    DurableQueue.unschedule: "name",
    DurableQueue.schedules: "",
    DurableQueue.subscribe: "*event_types, buffer",
    DurableQueue.report_progress: "task_id, fraction, message, *, reference",
    DurableQueue.progress_of: "task_id",
    DurableQueue.health: "",
    DurableQueue.explain: "task_id",
    DurableQueue.add_rate_limit: "name, limit, *, types, key_of",
    DurableQueue.add_gate: "name, gate",
    DurableQueue.hold: "task_id, *, group, interrupt",
    DurableQueue.release: "task_id, *, group",
    DurableQueue.explain_group: "group",
    TaskContext.idempotency_keys: "",
    TaskContext.wait_cancelled: "",
    TaskContext.popen: "args, *, grace, check, **options",
    TaskContext.hand_off: "reference, *, deadline",
    TaskContext.dependency_results: "",
    TaskContext.report_progress: "fraction, message",
    TaskGraph.add: "task, *, name, **options",
    RetryPolicy.none: "",
    RetryPolicy.fixed: "*, max_attempts, delay",
    RetryPolicy.exponential: "*, max_attempts, initial_delay, max_delay, jitter, jitter_factor",
    RetryPolicy.delay_after: "completed_attempts, random_fraction",
    QueueClock.now: "",
    QueueClock.monotonic: "",
    QueueClock.call_at: "when, callback",
    QueueClock.call_later: "delay, callback",
    SqliteEffects.__init__: "connection, *, clock, converter",
    SqliteEffects.done: "context, result",
    SqliteEffects.purge: "*, older_than",
    SqliteEnqueuer.__init__: "connection, queue, *, encryption",
    SqliteEnqueuer.register: "task_class, **options",
    SqliteEnqueuer.enqueue: "task, **options",
    SqliteEnqueuer.enqueue_all: "tasks, **options",
    SqliteEnqueuer.enqueue_chain: "tasks, **options",
    SqliteEnqueuer.enqueue_graph: "graph, *, key, group",
    SqliteQueueStorage.compact: "",
    SqliteQueueStorage.share_syncs: "may_be_lost",
    SqliteQueueStorage.open: "path, *, synchronous, shared",
    SqliteQueueStorage.__init__: "path, *, synchronous, shared",
    QueueStorage.save: "task",
    QueueStorage.get: "task_id",
    QueueStorage.update: "task",
    QueueStorage.delete: "task_id",
    QueueStorage.get_pending: "",
    QueueStorage.get_by_status: "status, *, limit, after",
    QueueStorage.get_next_ready: "now",
    QueueStorage.get_next_wake_at: "",
    QueueStorage.get_max_sequence: "",
    QueueStorage.get_all: "",
    QueueStorage.find_active_by_deduplication_key: "key",
    QueueStorage.get_waiting_dependents: "task_id",
    QueueStorage.get_by_group: "group, *, status",
    QueueStorage.apply: "changes",
    QueueStorage.get_ready: "now, limit, *, types",
    QueueStorage.get_many: "ids",
    QueueStorage.get_judgeable: "ids",
    QueueStorage.get_dependents: "task_id",
    QueueStorage.changes_elsewhere: "",
    QueueStorage.take_unreadable: "",
    QueueStorage.get_markers: "tasks",
    QueueStorage.get_expired: "now, limit",
    QueueStorage.get_next_expiry_at: "",
    QueueStorage.count_by_status: "",
    QueueStorage.survey: "now",
    QueueStorage.acquire_consumer: "",
    QueueStorage.release_consumer: "",
    QueueStorage.close: "",
}


def test_the_parameters_are_these():
    """Names and order of parameters are what users and adapters write."""
    assert {function: parameters(function) for function in SIGNATURES} == SIGNATURES


def test_an_adapter_needs_the_thirteen_methods_of_the_contract():
    """S10.7: these methods are abstract and no others."""
    assert QueueStorage.__abstractmethods__ == {
        *("save", "get", "update", "delete", "get_pending", "get_by_status", "get_next_ready"),
        *("get_next_wake_at", "get_max_sequence", "get_all", "find_active_by_deduplication_key"),
        *("get_waiting_dependents", "get_by_group"),
    }


def test_every_error_is_in_one_tree():
    """Everything that the package raises on purpose is caught by one base class."""
    errors = [getattr(durable_queue, name) for name in DURABLE_QUEUE if name.endswith("Error")]

    assert [error for error in errors if not issubclass(error, durable_queue.DurableQueueError)] == []


def test_errors_are_also_what_they_look_like():
    """An error can be caught by the built-in class or the group that a caller would expect."""
    bases = {
        "TaskNotFoundError": LookupError,
        "UnknownTaskTypeError": LookupError,
        "TaskAlreadyExistsError": ValueError,
        "DuplicateTaskTypeError": ValueError,
        "PayloadError": ValueError,
        "DependencyCycleError": ValueError,
        "TaskTimeoutError": TimeoutError,
        "QueueClosedError": durable_queue.QueueStateError,
        "HandOffExpiredError": durable_queue.HandOffError,
        "CorruptRecordError": durable_queue.StorageError,
        "SchemaTooNewError": durable_queue.StorageError,
    }

    assert [name for name, base in bases.items() if not issubclass(getattr(durable_queue, name), base)] == []
