"""Names the entries for `forget`. Only the caller's process can, because it has the working directory of its calls."""

from collections.abc import Iterable, Sequence
from typing import Any

from durable_queue._cache.calls import entry_names
from durable_queue._core.clock import QueueClock
from durable_queue._core.engine.drafting import Drafter, Drafting, Node
from durable_queue._core.engine.registry.registry import Registry
from durable_queue._core.engine.templating import has_outputs
from durable_queue._core.functions.calls import Call, Output, source_of
from durable_queue._core.rules.transaction import CHECKPOINT_EVERY, checkpoint


def calls_among(given: object) -> list[Call[Any]]:
    """Return the calls in the argument of `forget`. As in the list of a run, an output stands for its call."""
    items = given if isinstance(given, Iterable) and not isinstance(given, Output | str | bytes) else [given]
    calls = []
    for item in items:
        if not isinstance(item, Call | Output):
            raise TypeError(
                f"forget takes a call or a list of calls, not {type(item).__name__}; write forget(function.bind(...)). "
                "To repeat all calls of a function, increase its version="
            )
        calls.append(source_of(item)[0] if isinstance(item, Output) else item)
    return calls


async def names_for(calls: Sequence[Call[Any]], registry: Registry, clock: QueueClock) -> list[list[str]]:
    """Return the `entry_names` of each call; raise for a call that cannot be forgotten."""
    # The drafts are never stored, so they must not use up the ids of the application.
    drafter = Drafter(registry, clock, lambda: "forgotten")
    names = []
    for call in calls:
        task_type = registry.of(call)
        if not task_type.cache:
            raise ValueError(
                f"{task_type.name!r} has neither cache nor cache_by, so it has nothing to forget"
            )
        if has_outputs(call.arguments):
            raise ValueError(
                f"forget cannot know the outputs that this call of {task_type.name!r} takes; bind their values instead"
            )
        [draft] = Drafting(drafter, [Node("call", call, {})], clock.now())
        names.append(entry_names(draft.record, task_type))
        if len(names) % CHECKPOINT_EVERY == 0:
            await checkpoint()
    return names
