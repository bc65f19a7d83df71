"""A SQLite storage for `durable_queue`, with enqueues and effect markers in the application's transaction.

It uses only public names of `durable_queue`, so it also serves as a complete example of an adapter.
"""

from durable_queue_sqlite.effects import SqliteEffects
from durable_queue_sqlite.enqueuer import SqliteEnqueuer
from durable_queue_sqlite.read_only import ReadOnlySqliteStorage
from durable_queue_sqlite.storage import SqliteQueueStorage

__all__ = ["ReadOnlySqliteStorage", "SqliteEffects", "SqliteEnqueuer", "SqliteQueueStorage"]
