"""The explanations of a consumer of an earlier release, which sends only its sentence for some facts."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from durable_queue._sentences import record_fields
from durable_queue.explanations import Explanation
from durable_queue.tasks import StoredTask


def with_all_fields(explanation: Explanation, tasks: Mapping[str, StoredTask]) -> Explanation | None:
    """Return an explanation that can be rendered, or None if `tasks` lack a record that agrees with it."""
    if explanation.updated_at is not None:
        return explanation
    task = tasks.get(explanation.task_id)
    if task is None or (task.status, task.last_failure) != (explanation.status, explanation.failure):
        return None
    cause = explanation.cause and with_all_fields(explanation.cause, tasks)
    if explanation.cause and not cause:
        return None
    return attrs.evolve(explanation, cause=cause, **record_fields(task))
