"""PgBouncer in front of the test server, and other clients that keep its pools busy."""

import shutil
import socket
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psycopg

from tests.helpers.waiting import until
from tests.postgres.server import USER, free_port

POOLS = {
    "session": "pool_mode=session pool_size=40",
    "two_sessions": "pool_mode=session pool_size=2",
    "four_sessions": "pool_mode=session pool_size=4",
    "transaction": "pool_mode=transaction pool_size=12",
}

_SETTINGS = """
SELECT name, setting FROM pg_settings
WHERE name ~ '^(search_path|.*_timeout|enable_.*|jit|plan_cache_mode|tcp_keepalives_.*|role|default_transaction_.*)$'
"""
_OTHERS = """
SELECT 'listens', channel FROM pg_listening_channels() AS channel
UNION ALL SELECT 'prepared', name FROM pg_prepared_statements
UNION ALL SELECT 'lock', mode FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
"""
_QUERY_OF_APPLICATION = "SELECT pg_sleep(random() * 0.004), (SELECT count(*) FROM pooled_orders)"


class Pooler:
    """``with Pooler(server) as pooler`` runs it with the `POOLS`; `settings` are lines of its configuration."""

    def __init__(self, server, *settings):
        self._server, self._settings, self._port = server, settings, free_port()
        self._stack = ExitStack()

    def __enter__(self):
        self._folder = Path(self._stack.enter_context(tempfile.TemporaryDirectory(dir=self._server.folder)))
        self._folder.chmod(0o755)
        target = f"host=127.0.0.1 port={self._server.port} dbname=postgres"
        self._write("users", f'"{USER}" "{self._server.password}"')
        self._write("application.sql", _QUERY_OF_APPLICATION)
        self._write(
            "pgbouncer.ini",
            "[databases]",
            *(f"{name} = {target} {options}" for name, options in POOLS.items()),
            "[pgbouncer]\nlisten_addr = 127.0.0.1\nunix_socket_dir =\nauth_file = users",
            f"listen_port = {self._port}",
            # By default a pool of sessions would clear up after us.
            "server_reset_query =",
            *self._settings,
        )
        program = shutil.which("pgbouncer") or "/usr/sbin/pgbouncer"
        with ExitStack() as stack:
            stack.push(self._stack)
            process = self._stack.enter_context(self._start(program, "--quiet", "pgbouncer.ini"))
            self._stack.callback(process.kill)
            until(self._is_up)
            stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def dsn(self, pool):
        return self._server.dsn_of(port=self._port, database=pool)

    @contextmanager
    def busy(self, pool, *, per_second=50):
        """Yield the address of a pool that six other clients use. Then check that they have noticed nothing."""
        # A pool of sessions passes one on only when its client disconnects.
        reconnecting = ["--connect"] if pool == "session" else []
        self._server.execute("CREATE TABLE IF NOT EXISTS pooled_orders ()")
        options = [
            "--no-vacuum",
            "--client=6",
            f"--rate={per_second}",
            "--time=3600",
            "--file=application.sql",
        ]
        with self._start(
            self._server.programs / "pgbench", *options, *reconnecting, self.dsn(pool)
        ) as clients:
            try:
                yield self.dsn(pool)
                is_running = clients.poll() is None
            finally:
                clients.kill()
            # pgbench reports the first failure of each client.
            assert (clients.stderr.read(), is_running) == ("", True)
        assert self.left_behind(pool) == set()

    def left_behind(self, pool):
        """Return what the sessions of a pool have that a new one has not."""
        usual, found = set(self._server.execute(_SETTINGS)), set()
        with ExitStack() as stack:
            # Each open transaction keeps a session, so that the next client gets another.
            for _ in range(1 if pool == "two_sessions" else 12):
                db = stack.enter_context(psycopg.connect(self.dsn(pool)))
                found.update(db.execute(_SETTINGS), db.execute(_OTHERS))
        return found - usual

    def _write(self, name, *lines):
        (self._folder / name).write_text("\n".join([*lines, ""]))
        (self._folder / name).chmod(0o644)

    def _start(self, *command):
        options = self._server.as_owner | {"cwd": self._folder}
        return subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, **options
        )

    def _is_up(self):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._port)):
            return True
