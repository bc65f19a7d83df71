"""The fan-out of `trees.summed` in DBOS, on SQLite with a write-ahead log and ``synchronous=FULL``.

Its own default is a rollback journal, which is slower. Tracing is off, and without a key it connects to no Conductor.
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
from typing import Final

from dbos import DBOS
from sqlalchemy import Engine, event

POLLING: Final = 0.01
"""In seconds, for its queue and for results. Its default is 1."""

_WARM_UP: Final = 10


@DBOS.workflow()
def child(number: int) -> int:
    return number


@DBOS.step()
async def step(number: int) -> int:
    return number


@DBOS.workflow()
def queued(count: int) -> int:
    handles = [DBOS.enqueue_workflow("children", child, number) for number in range(count)]
    return sum(handle.get_result(polling_interval_sec=POLLING) for handle in handles)


@DBOS.workflow()
def started(count: int) -> int:
    handles = [DBOS.start_workflow(child, number) for number in range(count)]
    return sum(handle.get_result(polling_interval_sec=POLLING) for handle in handles)


@DBOS.workflow()
async def steps(count: int) -> int:
    return sum(await asyncio.gather(*map(step, range(count))))


@event.listens_for(Engine, "connect")
def _set_durability(connection: sqlite3.Connection, _: object) -> None:
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("PRAGMA synchronous = FULL")
    found = [connection.execute(f"PRAGMA {name}").fetchone()[0] for name in ("journal_mode", "synchronous")]
    if found != ["wal", 2]:
        raise RuntimeError(f"a connection of DBOS has the settings {found}")


def run(way: str, count: str, folder: str) -> dict[str, float]:
    """Run a small fan-out and then one of this size; return its seconds as ``time``."""
    DBOS(
        config={
            "name": "benchmark",
            "system_database_url": f"sqlite:///{folder}/dbos.db",
            "enable_otlp": False,
            "log_level": "ERROR",
            "notification_listener_polling_interval_sec": POLLING,
        }
    )
    DBOS.launch()
    try:
        if way == "queued":
            DBOS.register_queue("children", polling_interval_sec=POLLING)
        _fan_out(way, _WARM_UP)
        return {"time": _fan_out(way, int(count))}
    finally:
        DBOS.destroy()


def _fan_out(way: str, count: int) -> float:
    began = time.perf_counter()
    result = {"queued": queued, "started": started, "steps": steps}[way](count)
    if asyncio.iscoroutine(result):
        result = asyncio.run(result)
    if result != sum(range(count)):
        raise RuntimeError(f"the result of {way} is wrong")
    return time.perf_counter() - began
