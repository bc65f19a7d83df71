"""Notices that the code or the settings of a call differ from those that the cache has taken the digest of.

Before a call, the cache then takes the digest again. After a call, the result does not belong under either digest.
"""

from collections.abc import Sequence
from enum import IntEnum

from durable_queue._cache import sentences
from durable_queue._cache.calls import CachedCall
from durable_queue._cache.states import State
from durable_queue._core.engine.handlers.backend import HandlerReturn


class Degree(IntEnum):
    """How much a difference matters.

    Attributes:
        NONE: there is none.
        IGNORED: ``cache="arguments"`` ignores it. The result is stored as one of unknown code.
        DECISIVE: the result is not stored, and the log says so.
    """

    NONE = 0
    IGNORED = 1
    DECISIVE = 2


def changed_settings(state: State) -> list[str]:
    """Return the names of the settings that have other values than in a state."""
    return list(dict.fromkeys(part.name for code in state.codes for part in code.settings.differences()))


def begin_call(call: CachedCall) -> None:
    """Note that the function of a call is about to be called."""
    call.is_running = True
    for code in call.state.codes:
        code.settings.begin_call(call)
        for slot in code.slots:
            slot.begin_call(call)


def share_comparisons(calls: Sequence[CachedCall]) -> None:
    """Note that some calls are made as one, so that one comparison afterwards serves them all."""
    for call in calls:
        call.comparisons = calls[0].comparisons


def end_call(call: CachedCall, *, has_returned: bool) -> list[str]:
    """Note that the function of a call has ended or will not be called, and return `changed_settings`."""
    # An item may be given up while the function still runs, so its comparison must not serve those that return.
    key = call.state, has_returned
    if key not in call.comparisons:
        call.comparisons[key] = changed_settings(call.state)
    call.is_running = False
    for code in call.state.codes:
        code.settings.end_call(call, has_returned=has_returned)
        for slot in code.slots:
            slot.end_call(call)
    return call.comparisons[key]


def after_call(call: CachedCall, ran: HandlerReturn) -> Degree:
    """Compare what the function has used, in this process or in another, with what the cache has taken."""
    changed = end_call(call, has_returned=True)
    state = call.state
    if ran.code is None:
        decisive = [name for name in changed if state.does_code_decide or name in state.inputs]
        sentence = sentences.settings_have_changed
    else:
        here = state.codes[0].same_in_each_process
        changed = [name for name, digest in ran.code.items() if here.get(name, digest) != digest]
        decisive = changed if state.does_code_decide else []
        sentence = sentences.process_differs
    if decisive:
        call.task_type.notices.warn(sentence(decisive))
        return Degree.DECISIVE
    return Degree.IGNORED if changed else Degree.NONE
