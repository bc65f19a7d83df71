"""A to-do list that works offline. Needs httpx.

TODO_URL=https://todo.example.com python todo_client.py

Type "ITEM TITLE" to add or rename an item, and an empty line to send at once.
"""

import asyncio
import math
import os
import sqlite3
import sys
from contextlib import closing, suppress

import httpx

from durable_queue import BlockingQueue, PollingGate, TaskContext, TaskStateError, task
from durable_queue_sqlite import SqliteEnqueuer, SqliteQueueStorage

client = httpx.Client(base_url=os.environ["TODO_URL"], timeout=30)


def connect() -> closing[sqlite3.Connection]:
    """Open the database, which holds both the items and the queue."""
    return closing(sqlite3.connect("todo.db", timeout=60))


def is_temporary(error: BaseException) -> bool:
    """Return whether another attempt may succeed."""
    if isinstance(error, httpx.HTTPStatusError):
        return error.response.is_server_error or error.response.status_code in (408, 429)
    return isinstance(error, httpx.TransportError)


def send(method: str, path: str, body: object) -> httpx.Response:
    """Make a request that the server recognises if it is repeated."""
    headers = {"Idempotency-Key": TaskContext.current().idempotency_key}
    return client.request(method, path, json=body, headers=headers).raise_for_status()


change = task(
    retries=math.inf,
    retry_if=is_temporary,
    requires={"server"},
    defer_on={httpx.ConnectError: "server", httpx.ConnectTimeout: "server"},
)


@change
def create(item: str, title: str) -> None:
    """Send a new item, and store the id that the server gives it."""
    server_id = send("POST", "/items", {"title": title}).json()["id"]
    with connect() as db, db:
        db.execute("UPDATE items SET server_id = ? WHERE item = ?", (server_id, item))


@change
def rename(item: str, title: str) -> None:
    """Send a new title."""
    with connect() as db:
        (server_id,) = db.execute("SELECT server_id FROM items WHERE item = ?", (item,)).fetchone()
    if server_id is None:
        raise LookupError("the item was not created on the server")
    send("PATCH", f"/items/{server_id}", {"title": title})


def edit(db: sqlite3.Connection, item: str, title: str) -> None:
    """Store an edit and its task in one transaction, so that a crash cannot separate them."""
    with db:
        is_new = db.execute("INSERT OR IGNORE INTO items (item) VALUES (?)", (item,)).rowcount
        db.execute("UPDATE items SET title = ? WHERE item = ?", (title, item))
        call = (create if is_new else rename).bind(item, title)
        SqliteEnqueuer(db, queue).enqueue(call, group=item, in_order=True)


async def send_now() -> None:
    """End the waits for retries."""
    for record in await queue.asynchronous.get_tasks(status="retryScheduled"):
        if not record.is_postponed:  # a postponed task has the same status
            with suppress(TaskStateError):  # it has started meanwhile
                await queue.asynchronous.reschedule(record.id, delay=0)


async def probe() -> bool:
    """Open the gate when the server answers again."""
    if not gate.is_open:
        await asyncio.to_thread(client.head, "/", timeout=4)  # an exception keeps the gate closed
        await send_now()
    return True


gate = PollingGate(probe, every=5)
queue = BlockingQueue(
    SqliteQueueStorage("todo.db", shared=True),
    tasks=[create, rename],
    gates={"server": gate},
    max_concurrent_tasks=4,
    max_interruptions=None,
    retention=86400,
)


def main() -> None:
    """Take edits until the input ends. The next start sends what is left."""
    with connect() as db:
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("CREATE TABLE IF NOT EXISTS items (item PRIMARY KEY, title, server_id)")
    with client, queue, connect() as db:
        for line in sys.stdin:
            item, _, title = line.strip().partition(" ")
            if item:
                edit(db, item, title)
            else:
                queue.call(send_now())


if __name__ == "__main__":
    main()
