"""A PostgreSQL storage, with enqueues and effect markers in the application's transaction.

It uses only public names of `durable_queue`. To read it as an example of an adapter, begin with ``_storage.py`` and
``migrations/1``.
"""

try:
    import psycopg  # noqa: F401 - for the message
except ImportError as error:
    raise ImportError(
        'PostgreSQL needs psycopg; in this environment, run: pip install "durable-queue[postgres]"'
    ) from error

from durable_queue.postgres._effects import PostgresEffects
from durable_queue.postgres._enqueuer import PostgresEnqueuer
from durable_queue.postgres._storage import PostgresQueueStorage

__all__ = ["PostgresEffects", "PostgresEnqueuer", "PostgresQueueStorage"]
