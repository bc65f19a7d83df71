"""Decides when the cache says something: why a call runs again, and what a result does not cover."""

import logging
from collections.abc import Callable

from durable_queue._cache import sentences
from durable_queue._cache.calls import CachedCall
from durable_queue._cache.earlier_releases import blind_spots_of
from durable_queue._cache.entries import Result
from durable_queue._cache.states import Reason
from durable_queue._core.engine.registry.task_type import TaskType

logger = logging.getLogger("durable_queue")


class Reports:
    """The lines and warnings of one start of a queue.

    Args:
        say: writes a line that is no warning; None for the log.
        shows_files: whether such a line may have the name of a file.
    """

    def __init__(self, say: Callable[[str], None] | None, *, shows_files: bool) -> None:
        self._say, self.shows_files = say, shows_files
        self._explained: set[TaskType] = set()
        self._with_changed_file: set[TaskType] = set()
        self._gone_back: set[TaskType] = set()
        self._with_earlier_result: set[object] = set()

    def wants_reason(self, call: CachedCall) -> bool:
        """Whether anybody would read the reason for a miss, which may take a look at files."""
        return call.task_type not in self._explained or logger.isEnabledFor(logging.DEBUG)

    def missed(self, call: CachedCall, reason: Reason | None) -> None:
        """Say why a call runs; `reason` is None if no result is stored."""
        task, task_type = call.task, call.task_type
        why = (
            "no result is stored for its arguments"
            if reason is None
            else sentences.why(reason, shows_files=False)
        )
        extra = {"task_id": task.id, "task_type": task.type}
        logger.debug("task %r of type %r is not in the cache: %s", task.id, task.type, why, extra=extra)
        if reason is None or task_type in self._explained:
            return
        if reason.names or reason.files or reason.error:
            self._explained.add(task_type)
            only_some = task_type in self._gone_back
            self._line(
                call,
                sentences.runs_again(task.type, reason, only_some=only_some, shows_files=self.shows_files),
            )
        elif reason.own_file and self.shows_files and task_type not in self._with_changed_file:
            self._with_changed_file.add(task_type)
            self._line(call, sentences.own_file_has_changed(task.type, reason.own_file))

    def went_back(self, call: CachedCall, last: Result) -> None:
        """Say that a call takes another result than the one that it has used last."""
        if call.task_type not in self._gone_back:
            self._gone_back.add(call.task_type)
            names = call.state.differences_of_code(last) or ["a file"]
            only_some = call.task_type in self._explained
            self._line(call, sentences.goes_back(call.task.type, names, only_some=only_some))

    def _line(self, call: CachedCall, text: str) -> None:
        if self._say is None:
            logger.info("%s", text, extra={"task_id": None, "task_type": call.task.type})
        else:
            self._say(text)

    def used(self, call: CachedCall, result: Result) -> None:
        """Warn of what a result does not cover. A hit warns too, because that is when the result may be outdated."""
        warn = call.task_type.notices.warn
        if result.has_read_metadata:
            warn(sentences.METADATA_IS_NOT_COMPARED)
        if result.is_observed:
            return
        # The results of one function usually look alike.
        kind = (
            call.state,
            result.notes.has_file_name,
            bool(result.notes.joined_names),
            bool(result.changed_paths),
        )
        if kind not in self._with_earlier_result:
            self._with_earlier_result.add(kind)
            if names := blind_spots_of(call, result):
                warn(sentences.result_is_of_earlier_release(names))
