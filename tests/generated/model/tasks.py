"""From a plan to what a program would write: instances, calls with outputs, a graph, spawns."""

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

import attrs

from durable_queue import DependencyFailurePolicy, RetryPolicy, TaskContext, TaskGraph, task
from tests.generated.model.plans import DEFAULT, FUNCTIONS, Node, Plan, Use, nested
from tests.helpers.support import Anything, Other, Work


@attrs.frozen
class Foreign:
    """A task that some consumers do not know."""

    task_type = "foreign"
    n: int


CLASSES = {"free": Work, "single": Other, "rated": Anything, "foreign": Foreign}


def as_bound(function):
    """Fail an attempt that is not called as it was bound, which the model does not expect."""

    @wraps(function)
    async def wrapper(*args, **kwargs):
        assert (len(args), list(kwargs)) == (1, ["secret", "lane"])
        return await function(*args, **kwargs)

    return wrapper


class Tasks:
    """The task functions of one side, which all pass their argument and their secret to a handler.

    Args:
        with_metadata: whether tasks get that of their nodes, which some storages refuse.
    """

    def __init__(
        self, handler: Callable[[object, TaskContext, str], Awaitable[object]], *, with_metadata: bool
    ) -> None:
        @as_bound
        async def function(argument, lane, secret, unused=print):
            return await handler(argument, TaskContext.current(), secret)

        @as_bound
        async def limited(argument, lane, secret, unused=print):
            return await handler(argument, TaskContext.current(), secret)

        @as_bound
        async def once(argument, lane, secret, unused=print):
            return await handler(argument, TaskContext.current(), secret)

        self._with_metadata = with_metadata
        self.functions = {
            "function": task(function),
            "limited": task(max_concurrent=1, limit_by=lambda lane: lane)(limited),
            "once": task(rerun_interrupted=False)(once),
        }

    def alone(self, node: Node, *values: object) -> Any:
        """Return the task of a node, without its options."""
        return (
            self.functions[node.type].bind(nested(values), secret=node.secret, lane=node.lane)
            if node.type in FUNCTIONS
            else CLASSES[node.type](int(node.secret))
        )

    def graph_of(self, plan: Plan) -> TaskGraph:
        """Return what to enqueue."""
        graph, made = TaskGraph(), {}
        for name in plan.asked:
            graph.add(self._task(plan, name, made), name=name, **self._options_beside(plan.nodes[name]))
        return graph

    def add_to(self, context: TaskContext, plan: Plan) -> Any:
        """Spawn what is asked for, and return the value with the outputs; None without any."""
        made: dict[str, Any] = {}
        for name in plan.asked:
            context.spawn(self._task(plan, name, made), **self._options_beside(plan.nodes[name]))
        return nested([self._output(plan, use, made) for use in plan.returned]) if plan.returned else None

    def _task(self, plan: Plan, name: str, made: dict[str, Any]) -> Any:
        if name not in made:
            node = plan.nodes[name]
            bare = self.alone(node, *(self._output(plan, use, made) for use in node.inputs))
            beside = self._options_beside(node) if name in plan.asked else {}
            own = {option: value for option, value in self.options(node).items() if option not in beside}
            made[name] = bare.options(**own) if node.type in FUNCTIONS else bare
        return made[name]

    def _output(self, plan: Plan, use: Use, made: dict[str, Any]) -> Any:
        call = self._task(plan, use.task, made)
        return call.output_or(DEFAULT) if use.has_default else call.output

    def _options_beside(self, node: Node) -> dict[str, Any]:
        """A call carries its own, except perhaps those of its turn."""
        options = self.options(node)
        if node.type not in FUNCTIONS:
            return options
        return {
            name: options[name] for name in ("delay", "depends_on") if node.is_turn_beside and name in options
        }

    def options(self, node: Node) -> dict[str, Any]:
        """Return all options of a node, except its name."""
        options = {
            "priority": node.priority,
            "depends_on": node.depends_on,
            "on_dependency_failure": DependencyFailurePolicy(node.policy),
            "key": node.key,
            "deduplication_key": node.deduplication_key,
            "deduplicate_running": node.deduplicate_running,
            "idempotency_key": node.idempotency_key,
            "group": node.group,
            "metadata": node.metadata if self._with_metadata else None,
            "delay": node.delay,
            "expires_in": node.expires_in,
            "try_for": node.try_for,
            "retry_policy": RetryPolicy.fixed(max_attempts=node.most, delay=node.wait),
        }
        return {name: value for name, value in options.items() if value is not None}
