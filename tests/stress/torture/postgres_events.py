"""What happens to the processes and the server of `postgres`. After each event, somebody has to consume again."""

import math
import os
import signal
import time
from collections import defaultdict
from typing import NamedTuple

import psycopg

BRIEF = ("kill_consumer", "cut", "lose_answers", "restart_server", "kill_server", "depose", "restore")
ALL = (
    *BRIEF,
    *["kill_consumer", "cut", "lose_answers", "delay_writes"] * 2,
    "kill_standby",
    "partition",
    "suspend",
)
"""One round; the cheap events come more often."""

_OUTAGES = ("cut", "lose_answers", "restart_server", "kill_server", "restore")
_STANDBYS_ARE_BACK = 2
"""Seconds after an outage within which each standby has reconnected and has seen the consumer again."""

_CLAIM = """
SELECT time FROM audit.changes
WHERE after = 'running' AND before <> 'running' AND time > %s AND member <> %s ORDER BY time LIMIT 1
"""
_LOCKS = """
FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND granted AND objid = 'durable_queue.consumer'::regclass AND mode = 'ExclusiveLock'
"""
_LOCKER = f"SELECT pid {_LOCKS} AND application_name = %s"
_END_LOCKER = f"SELECT pg_terminate_backend(pid) FROM ({_LOCKER} OFFSET 0) AS locker"
_CONSUMER = f"""
SELECT application_name {_LOCKS} AND application_name = (
    SELECT member FROM audit.changes WHERE after = 'running' AND before <> 'running' AND time > %s
    ORDER BY time DESC LIMIT 1
)
"""


class TakeOver(NamedTuple):
    """The seconds from an event until another process committed the start of a task, and the machine's load then."""

    seconds: float
    load: float


class Events:
    """Its public methods without arguments are the events.

    Attributes:
        take_overs: by the name of the event.
    """

    def __init__(self, server, processes, chance):
        self.take_overs = defaultdict(list)
        self._server, self._processes, self._chance = server, processes, chance
        self._connection = None
        self._outage_ended = -math.inf

    def play(self, name):
        """Make an event happen, and wait until five processes are there and one consumes."""
        getattr(self, name)()
        self._processes.fill()
        self._consumer()
        if name in _OUTAGES:
            self._outage_ended = time.time()

    def select(self, statement, parameters=None):
        """Ask the server directly, on a connection that is kept because waits ask often."""
        self._connection = self._connection or psycopg.connect(self._server.dsn, autocommit=True)
        return self._connection.execute(statement, parameters).fetchall()

    def disconnect(self):
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def kill_consumer(self):
        consumer = self._consumer()
        began = time.time()
        self._processes.kill(consumer)
        follows_outage = began < self._outage_ended + _STANDBYS_ARE_BACK
        # Before the replacement starts, which would otherwise hide standbys that never take over.
        self._await_successor("kill_after_outage" if follows_outage else "kill_consumer", consumer, began)

    def kill_standby(self):
        consumer = self._consumer()
        others = [process for process in self._processes.alive.values() if process is not consumer]
        self._processes.kill(self._chance.choice(others))

    def cut(self):
        for process in self._victims():
            process.relay.cut()

    def lose_answers(self):
        for process in self._victims():
            process.relay.lose_answers()

    def restart_server(self):
        self._interrupt_server(self._server.stop)

    def kill_server(self):
        self._interrupt_server(self._server.kill)

    def restore(self):
        """Move to a younger server by a dump, with sequences at their start as logical replication leaves them."""
        self.disconnect()
        tables = "arrivals", "markers", "requests", "steps", "writes"
        self._server.move(*(f"ALTER TABLE durable_queue.{table} ALTER number RESTART" for table in tables))

    def partition(self):
        consumer = self._consumer()
        began = time.time()
        consumer.relay.silence()
        self._await_successor("partition", consumer, began)
        self._linger()
        consumer.relay.heal()

    def delay_writes(self):
        """Deliver a write of the consumer only after the take-over."""
        consumer = self._consumer()
        # At a random moment, what is held back would nearly always be a read.
        is_silent = consumer.relay.silence_before(b"completed").is_set
        # An earlier event may still depose it, and then it has no outcome to write.
        self._processes.until("an outcome", lambda: is_silent() or not self.select(_LOCKER, [consumer.name]))
        began = time.time()
        self.select(_END_LOCKER, [consumer.name])
        self._await_successor("delay_writes", consumer, began)
        consumer.relay.heal()

    def suspend(self):
        self._suspend("suspend", ends_session=False)

    def depose(self):
        """Suspend the consumer, and end the session with its lock in place of the server's timeout."""
        self._suspend("depose", ends_session=True)

    def _suspend(self, name, *, ends_session):
        consumer = self._consumer()
        began = time.time()
        consumer.child.send_signal(signal.SIGSTOP)
        if ends_session:
            self.select(_END_LOCKER, [consumer.name])
        self._await_successor(name, consumer, began)
        if not ends_session:
            self._linger()
        consumer.child.send_signal(signal.SIGCONT)

    def _interrupt_server(self, end):
        self.disconnect()
        end()
        time.sleep(self._chance.uniform(0, 0.5))
        self._server.start()

    def _linger(self):
        """Vary how far the successor has come with the tasks of the deposed consumer when that comes back."""
        time.sleep(self._chance.uniform(0, 2))

    def _victims(self):
        everybody = list(self._processes.alive.values())
        return self._chance.choice([[self._consumer()], self._chance.sample(everybody, 2), everybody])

    def _consumer(self):
        """Wait until the holder of the lock starts a task, and return it."""
        now = time.time()
        [(name,)] = self._processes.until("a consumer", lambda: self.select(_CONSUMER, [now]))
        return self._processes.alive[name]

    def _await_successor(self, name, consumer, began):
        [(claimed_at,)] = self._processes.until(
            f"a successor of {consumer.name} after {name}",
            lambda: self.select(_CLAIM, [began, consumer.name]),
        )
        self.take_overs[name].append(TakeOver(claimed_at - began, os.getloadavg()[0]))
