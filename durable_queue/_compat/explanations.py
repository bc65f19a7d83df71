"""The explanations of a consumer of an earlier release, which sends only its sentence for some facts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import attrs


def with_all_fields(
    explanation: Any, tasks: Mapping[str, Any], fields_of: Callable[[Any], dict[str, Any]]
) -> Any:
    """Return an `Explanation` that can be rendered, or None if `tasks` lack a record that agrees with it.

    Args:
        explanation: the consumer's answer.
        tasks: the `StoredTask` records by id.
        fields_of: returns the fields of an explanation that come from a record.
    """
    if explanation.updated_at is not None:
        return explanation
    task = tasks.get(explanation.task_id)
    if task is None or (task.status, task.last_failure) != (explanation.status, explanation.failure):
        return None
    cause = explanation.cause and with_all_fields(explanation.cause, tasks, fields_of)
    if explanation.cause and not cause:
        return None
    return attrs.evolve(explanation, cause=cause, **fields_of(task))
