"""Shows the log of the pool's processes under the command `work`, whose logging configuration they do not inherit."""

import logging
from typing import NamedTuple


class LogStyle(NamedTuple):
    """The lowest level that is shown, and the format of a line."""

    level: int
    format: str


class ChildLog:
    """How the processes of every pool log.

    Attributes:
        style: in the queue's process what is sent with each call; in a pool's process what has been adopted.
    """

    style: LogStyle | None = None

    @classmethod
    def adopt(cls, style: LogStyle | None) -> None:
        """In a pool's process: log to standard error, unless the application has configured the log there."""
        if style is None or cls.style is not None:
            return
        cls.style = style
        if not logging.root.handlers:
            logging.root.setLevel(style.level)
            # A handler on the root logger would disable a later `basicConfig` of the application.
            logging.lastResort = logging.StreamHandler()
            logging.lastResort.setFormatter(logging.Formatter(style.format))
            # Two lines for each call to a storage would bury the rest.
            logging.getLogger("aiosqlite").setLevel(logging.WARNING)
