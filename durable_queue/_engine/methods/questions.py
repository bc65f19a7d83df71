"""The operations that only ask what the consumer has in memory. Names and fields are a stored format."""

# ruff: noqa: ARG002 - the operations share one signature

from __future__ import annotations

import attrs

from durable_queue._core import explaining
from durable_queue._engine.client.writer import Caller
from durable_queue._engine.methods.operation_base import Query, Target
from durable_queue._engine.methods.situation import explain_here
from durable_queue.explanations import Explanation, GroupExplanation
from durable_queue.health import ProgressReport, QueueHealth


@attrs.define(repr=False, eq=False)
class Explain(Query[Explanation]):
    name, answer_type = "explain", Explanation
    has_contents = True

    task_id: str

    async def run(self, target: Target, caller: Caller) -> Explanation:
        return await explain_here(target, explaining.explain, self.task_id)


@attrs.define(repr=False, eq=False)
class ExplainGroup(Query[GroupExplanation]):
    name, answer_type = "explain_group", GroupExplanation
    has_contents = True

    group: str

    async def run(self, target: Target, caller: Caller) -> GroupExplanation:
        return await explain_here(target, explaining.explain_group, self.group)


@attrs.define(repr=False, eq=False)
class Health(Query[QueueHealth]):
    name, answer_type = "health", QueueHealth

    async def run(self, target: Target, caller: Caller) -> QueueHealth:
        # The caller counts the tasks itself, which would hold up the consumer's writes.
        return target.own_health()


@attrs.define(repr=False, eq=False)
class Progress(Query[dict[str, ProgressReport]]):
    name, answer_type = "progress", dict[str, ProgressReport]
    has_contents = True

    async def run(self, target: Target, caller: Caller) -> dict[str, ProgressReport]:
        return target.latest_progress()
