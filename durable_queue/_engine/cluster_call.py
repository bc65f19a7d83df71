"""The function that earlier releases have sent their Dask calls to.

A cluster may still have such calls after an upgrade. A Dask worker exits if it cannot import the function of a call,
so this module must stay.
"""

from typing import NoReturn


def run_call(_data: bytes) -> NoReturn:
    """Fail the attempt, so that the retry policy applies."""
    raise RuntimeError("the call was sent by an earlier release of durable_queue than this worker has")
