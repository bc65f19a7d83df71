"""A backend for Django's tasks. It needs the extra ``django``, and uses only public names of `durable_queue`.

To read its code, follow a task: ``_backend.py`` takes it from Django, ``_transactions.py`` stores it, and
``_running.py`` calls it. ``_servers.py`` decides which processes start the worker of ``_worker.py``.
"""

try:
    import django.tasks  # noqa: F401 - for the message
except ImportError as error:
    raise ImportError(
        "the backend needs Django 6.0 or newer; in this environment, run: "
        'pip install "durable-queue[django]". That upgrades an older Django. To keep yours, follow '
        '"Django 5.2 and older" in docs/how-to/web-frameworks.md'
    ) from error

from durable_queue.django._backend import Backend
from durable_queue.django._options import options
from durable_queue.django._servers import with_worker
from durable_queue.django._testing import run_tasks
from durable_queue.django._transactions import enqueue, get_queue

__all__ = ["Backend", "enqueue", "get_queue", "options", "run_tasks", "with_worker"]
