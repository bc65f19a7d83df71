"""What a task waits for, as text for people. It is apart from `display`, which every script loads."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from durable_queue._compat.explanations import with_all_fields
from durable_queue._core.family import Family
from durable_queue._core.sentences import Style, describe_children, record_fields, render
from durable_queue._operator.display import describe_time, visible
from durable_queue.explanations import Explanation
from durable_queue.tasks import StoredTask


def describe_family(family: Family) -> str:
    """Return what a task waits for: ``11 of 36 children`` or ``its input``."""
    return describe_children(family.size, family.statuses, are_inputs=family.is_of_inputs)


def describe_explanation(explanation: Explanation, tasks: Mapping[str, StoredTask], style: Style) -> str:
    """Return the sentences of an explanation in a style, in local time and without calls in Python.

    `tasks` has the records of its `named_ids`, for the answer of an earlier release. Where they do not suffice, the
    result is the sentence of that release.
    """
    whole = with_all_fields(explanation, tasks, record_fields)
    style = attrs.evolve(style, format_time=describe_time, shows_calls=False)
    return visible(explanation.sentence if whole is None else render(whole, style))
