"""An application with a table of its own in the queue's file, over either kind of connection."""

import inspect
import sqlite3
from contextlib import asynccontextmanager

import aiosqlite

KINDS = ("sqlite3", "aiosqlite")


async def settled(value):
    """Return a value, after waiting for it where it is one to wait for."""
    return await value if inspect.isawaitable(value) else value


class Application:
    """One connection, and what both kinds can do.

    Attributes:
        connection: the `sqlite3.Connection` or `aiosqlite.Connection`.
    """

    def __init__(self, connection):
        self.connection = connection

    async def order(self, number):
        """Note an order, in a transaction that is left open."""
        await settled(self.connection.execute("INSERT INTO orders VALUES (?)", (number,)))

    async def orders(self):
        """Return the noted orders."""
        cursor = await settled(self.connection.execute("SELECT number FROM orders ORDER BY number"))
        return [row[0] for row in await settled(cursor.fetchall())]

    async def commit(self):
        await settled(self.connection.commit())

    async def rollback(self):
        await settled(self.connection.rollback())

    async def call(self, method, *arguments, **options):
        """Call a method that has to be awaited for one kind of connection."""
        return await settled(method(*arguments, **options))


@asynccontextmanager
async def application(kind, path, **settings):
    """Connect to a queue's file, and see to it that the application's table is there."""
    connection = (
        sqlite3.connect(path, **settings) if kind == "sqlite3" else await aiosqlite.connect(path, **settings)
    )
    made = Application(connection)
    try:
        await settled(connection.execute("CREATE TABLE IF NOT EXISTS orders (number INTEGER)"))
        await made.commit()
        yield made
    finally:
        await settled(connection.close())
