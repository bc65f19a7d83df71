"""What one process tells another."""

from enum import IntEnum


class Hint(IntEnum):
    """A message to whoever listens under a name. It carries no data, and equal ones may merge."""

    COMMITTED = 0
    """The sender has committed."""
    WILL_COMMIT = 1
    """The sender has written in a transaction of the application, whose commit it does not see."""
    WAITING = 2
    """The sender has begun to listen for the consumer's commits."""
