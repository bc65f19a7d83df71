"""A SQLite storage for `durable_queue`, with enqueues and effect markers in the application's transaction.

It uses only public names of `durable_queue`, so it also serves as a complete example of an adapter. To read it,
begin with ``storage.py`` and ``_sql/schema.py``.
"""

from typing import TYPE_CHECKING

from durable_queue_sqlite.storage import SqliteQueueStorage

__all__ = ["ReadOnlySqliteStorage", "SqliteEffects", "SqliteEnqueuer", "SqliteQueueStorage"]

if TYPE_CHECKING:
    from durable_queue_sqlite.effects import SqliteEffects
    from durable_queue_sqlite.enqueuer import SqliteEnqueuer
    from durable_queue_sqlite.read_only import ReadOnlySqliteStorage
else:

    def __getattr__(name: str) -> object:
        # A script needs only the storage, so the rest is loaded on first use.
        if name in ("SqliteEffects", "effects"):
            import durable_queue_sqlite.effects as module  # noqa: PLC0415
        elif name in ("SqliteEnqueuer", "enqueuer"):
            import durable_queue_sqlite.enqueuer as module  # noqa: PLC0415
        elif name in ("ReadOnlySqliteStorage", "read_only"):
            import durable_queue_sqlite.read_only as module  # noqa: PLC0415
        else:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(module, name) if name in __all__ else module

    def __dir__() -> list[str]:
        return sorted(
            {*globals(), *__all__, "effects", "enqueuer", "read_only"}
            - {"TYPE_CHECKING", "__dir__", "__getattr__"}
        )
