"""Notices that the code or the settings of a call differ from those that the cache has taken the digest of.

The result of such a call does not belong under that digest.
"""

from enum import IntEnum
from functools import cached_property

from durable_queue._cache import sentences
from durable_queue._cache.calls import CachedCall
from durable_queue._core.engine.handlers.backend import HandlerReturn
from durable_queue._core.engine.hooks import Hooks
from durable_queue._core.engine.registry.registry import Registry
lazy from durable_queue._cache.code.changes import Changes
lazy from durable_queue._cache.code.code import changes_by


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


class Drift:
    """Looks for such differences during one start of a queue."""

    def __init__(self, registry: Registry, hooks: Hooks) -> None:
        self._registry, self._hooks = registry, hooks

    def of_settings(self, call: CachedCall) -> Degree:
        """Compare the settings of a call's function with those that the cache has taken."""
        state = call.state
        changed = [
            part for code in state.codes for part in code.settings.differences(lambda: self._changed_by_tasks)
        ]
        if decisive := [part.name for part in changed if state.does_code_decide or part.name in state.inputs]:
            call.task_type.notices.warn(sentences.settings_have_changed(list(dict.fromkeys(decisive))))
            return Degree.DECISIVE
        return Degree.IGNORED if changed else Degree.NONE

    def begin_call(self, call: CachedCall) -> None:
        """Note that the function of a call is about to be called."""
        for code in call.state.codes:
            code.settings.begin_call(call)

    def end_call(self, call: CachedCall, *, has_returned: bool) -> None:
        """Note that the function of a call is not running, or not any more."""
        for code in call.state.codes:
            code.settings.end_call(call, has_returned=has_returned)

    def after_call(self, call: CachedCall, ran: HandlerReturn) -> Degree:
        """Compare what the function has used, in this process or in another, with what the cache has taken."""
        self.end_call(call, has_returned=True)
        if ran.code is None:
            return self.of_settings(call)
        here = call.state.codes[0].same_in_each_process
        if not (names := [name for name, digest in ran.code.items() if here.get(name, digest) != digest]):
            return Degree.NONE
        if not call.state.does_code_decide:
            return Degree.IGNORED
        call.task_type.notices.warn(sentences.process_differs(names))
        return Degree.DECISIVE

    @cached_property
    def _changed_by_tasks(self) -> Changes:
        handlers = [one.handler for one in list(self._registry.types.values()) if one.handler]
        return changes_by([*handlers, *self._hooks.middleware])
