"""Warns of a retry of many tasks that leaves some out, or after which old work runs after newer work or beside it."""

import logging

from durable_queue._core.engine import notices
from durable_queue._core.engine.notices import Notices
lazy from durable_queue._core.rules.retrying_many import Hazard

logger = logging.getLogger("durable_queue")


class HazardWarnings:
    """The warnings of one queue object."""

    def __init__(self) -> None:
        # Not those of the registry, because a program can retry tasks without registering their functions.
        self._notices: dict[str, Notices] = {}

    def warn_of(self, hazards: list[Hazard]) -> None:
        """Warn of what a stored `replay` or `retry_group` has done."""
        if late := [task.id for kind, task, _ in hazards if kind == "too_late"]:
            logger.warning(
                "retry_group has left out the tasks whose time is over, %d in all, such as %r; to give one more time, "
                "retry it by its id",
                len(late),
                late[0],
            )
        for kind, task, other in (one for one in hazards if one.kind != "too_late"):
            notice = notices.replay_passes_failure if kind == "outdates" else notices.parent_lacks_key
            self._notices.setdefault(task.type, Notices(task.type)).warn(notice(task.id, other.id))
