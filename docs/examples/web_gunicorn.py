"""The gunicorn configuration for `web_flask.py` and `web_django.py`."""
# ruff: noqa: PLC0415

from contextlib import ExitStack

from durable_queue import RunState, stop_on_signals

threads = 8  # each open event stream occupies one
_cleanup = ExitStack()


def post_worker_init(_worker: object) -> None:
    """Start the queue, after the fork and after gunicorn has set its signal handlers."""
    from web_tasks import GRACE, queue, start_once  # imported in the worker, so that a reload gets new code

    start_once()
    _cleanup.callback(queue.close, grace=GRACE)
    # stop_on_signals opens the storage, so skip it while the database is down.
    # If it is skipped, the worker stops its queue only after its last response.
    if queue.run_state is not RunState.IDLE:
        _cleanup.enter_context(stop_on_signals(queue, grace=GRACE))


def worker_exit(_server: object, _worker: object) -> None:
    """Wait for running tasks and close the queue."""
    _cleanup.close()
