"""The function that the Dask calls of earlier releases name; a worker exits if it cannot import it."""

from typing import NoReturn


def run_call(_data: bytes) -> NoReturn:
    """Fail the attempt, so that the retry policy applies."""
    raise RuntimeError("the call was sent by an earlier release of durable_queue than this worker has")
