"""The rules for a report of progress."""

import math

from durable_queue._core.util.checks import storable

PROGRESS_INTERVAL = 0.25
"""The minimum number of seconds between two progress events of one attempt."""

MESSAGE_LIMIT = 1_000
"""How many characters of a progress message are kept."""


def check_fraction(value: float) -> float:
    """Return the fraction of a report, clamped to the range from 0 to 1, so that no estimate fails a task.

    Raises:
        TypeError: it is no number.
        ValueError: it is NaN or infinite.
    """
    # The numbers of NumPy, `decimal` and `fractions` have no common class.
    if isinstance(value, bool) or not hasattr(value, "__float__"):
        raise TypeError(f"fraction must be a number from 0 to 1, not {type(value).__name__}")
    # Not `math.isfinite`, which fails for a number that is too large for a float.
    if value != value or abs(value) == math.inf:  # noqa: PLR0124 - only NaN differs from itself
        raise ValueError(f"fraction must be a finite number, not {value}")
    return float(min(max(value, 0), 1))


def check_message(text: str | None) -> str | None:
    """Return the message of a report, shortened if need be; TypeError unless it is a string or None."""
    if text is None:
        return None
    if not isinstance(text, str):
        raise TypeError(f"message must be a string, not {type(text).__name__}")
    # Often the output of another program: a strange or long line must not fail the task.
    return storable(text, MESSAGE_LIMIT)
