import sys
import threading
from contextlib import contextmanager
from datetime import timedelta
from functools import cache

from django.conf import settings
from django.db import connections

from durable_queue import BlockingQueue, MemoryQueueStorage, Recurring
from durable_queue_sqlite import SqliteQueueStorage

from . import tasks

_lock, _started = threading.Lock(), threading.Event()


@contextmanager
def close_connections(_context):
    try:
        yield
    finally:
        connections.close_all()


@cache
def get_queue():
    in_tests = sys.argv[1:2] == ["test"] or "pytest_django" in sys.modules
    storage = MemoryQueueStorage() if in_tests else SqliteQueueStorage(settings.BASE_DIR / "queue.db")
    daily = Recurring("sessions", tasks.clear_sessions.bind(), every=timedelta(days=1))
    return BlockingQueue(
        storage, tasks=tasks, schedules=[daily], standby=True, middleware=[close_connections]
    )


def start_once(**_):
    with _lock:
        if not _started.is_set():
            get_queue().start()
            _started.set()
