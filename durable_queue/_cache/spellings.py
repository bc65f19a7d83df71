"""The ways to spell one call, with its defaults or without them.

An entry is named after the arguments as they are spelled. So a call that passes a value keeps its entry when the
default changes. A call without an entry looks under the names of its other spellings, and `forget` empties them all.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import combinations

from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import AS_IS, CONVERTED, EXACT, facts_text, without_facts
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.values.functions import FunctionCodec

_MOST_DEFAULTS = 4
"""Each further default doubles the number of spellings. Those that the call spells out are tried first."""


def other_spellings(
    task: StoredTask, task_type: TaskType, given: Mapping[str, object], defaults: Mapping[str, object]
) -> Iterator[tuple[tuple[str, ...], tuple[object, ...]]]:
    """Yield the parameters that each other spelling leaves out, and its `CachedCall.identity`."""
    codec = task_type.for_form(task.call_form).codec
    if not defaults or task.payload_version != task_type.version or not isinstance(codec, FunctionCodec):
        return
    spelled = [name for name in defaults if name in given and _is_same(given[name], defaults[name])]
    free = [*spelled, *(name for name in defaults if name not in given)][:_MOST_DEFAULTS]
    values = {**defaults, **given}
    for switched in (names for count in range(len(free)) for names in combinations(free, count + 1)):
        names = given.keys() ^ switched
        try:
            text, facts = codec.write({name: value for name, value in values.items() if name in names})
        except PayloadError:
            # A default may be any object, and outputs may be too large to be written as one payload.
            continue
        payload = text, facts_text(without_facts(facts, AS_IS, CONVERTED, EXACT))
        yield tuple(name for name in defaults if name not in names), (task.type, None, payload)


def _is_same(value: object, default: object) -> bool:
    # 1 equals True, and a dict equals one in another order. An array gives no plain answer.
    with suppress(ValueError):
        return type(value) is type(default) and (value == default) is True and repr(value) == repr(default)
    return False
