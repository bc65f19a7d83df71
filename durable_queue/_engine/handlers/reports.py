"""The rules for a report of progress."""

from durable_queue._util.checks import storable

PROGRESS_INTERVAL = 0.25
"""The minimum number of seconds between two progress events of one attempt."""

MESSAGE_LIMIT = 1_000
"""How many characters of a progress message are kept."""


def check_fraction(value: float) -> float:
    """Return the fraction of a report; TypeError or ValueError unless it is a number from 0 to 1."""
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"fraction must be a number from 0 to 1, not {type(value).__name__}")
    if not 0 <= value <= 1:
        raise ValueError(f"fraction must be from 0 to 1, not {value}")
    return float(value)


def check_message(text: str | None) -> str | None:
    """Return the message of a report, shortened if need be; TypeError unless it is a string or None."""
    if text is None:
        return None
    if not isinstance(text, str):
        raise TypeError(f"message must be a string, not {type(text).__name__}")
    # Often the output of another program: a strange or long line must not fail the task.
    return storable(text, MESSAGE_LIMIT)
