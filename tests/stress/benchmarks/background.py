"""A process that runs beside a measurement."""

import multiprocessing
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def in_background(target: Callable[..., None], *args: object) -> Iterator[None]:
    """Run ``target(ready, *args)`` in a new process; the block begins when it has set the event ``ready``."""
    context = multiprocessing.get_context("spawn")
    ready = context.Event()
    process = context.Process(target=target, args=(ready, *args))
    process.start()
    try:
        assert ready.wait(60), f"{target.__name__} did not start"
        yield
        # Without a consumer the callers would have carried out their own requests.
        assert process.is_alive(), f"{target.__name__} ended during the measurement"
    finally:
        process.kill()
        process.join()
