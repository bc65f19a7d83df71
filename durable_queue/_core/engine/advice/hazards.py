"""Warns of a retry of many tasks after which old work will run after newer work, or beside it."""

from durable_queue._core.engine import notices
from durable_queue._core.engine.notices import Notices
lazy from durable_queue._core.rules.retrying_many import Hazard


class HazardWarnings:
    """The warnings of one queue object."""

    def __init__(self) -> None:
        # Not those of the registry, because a program can retry tasks without registering their functions.
        self._notices: dict[str, Notices] = {}

    def warn_of(self, hazards: list[Hazard]) -> None:
        """Warn of what a stored `replay` or `retry_group` has done."""
        for kind, task, other in hazards:
            notice = notices.replay_passes_failure if kind == "outdates" else notices.parent_lacks_key
            self._notices.setdefault(task.type, Notices(task.type)).warn(notice(task.id, other.id))
