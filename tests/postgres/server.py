"""A throw-away PostgreSQL server on loopback, for tests, torture and benchmarks.

Its database sorts like German and lives in a time zone with an odd offset, so that nothing can rely on the defaults.
``POSTGRES_BIN`` names the folder of the programs; otherwise Debian's newest are taken, or those on the PATH.
As a program, this module prints the address of a new server, and keeps that server until its input ends.
"""

import hashlib
import hmac
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from base64 import b64encode
from contextlib import suppress
from pathlib import Path

import psutil
import psycopg

USER = "tester"

SETTINGS = {"timezone": "Pacific/Chatham", "datestyle": "German", "unix_socket_directories": ""}
WITHOUT_SYNC = {"fsync": "off", "full_page_writes": "off"}
"""Commits still survive the end of the server; only a loss of power would take them back."""


def find_programs():
    """Return the folder of `initdb` and `postgres`."""
    if given := os.environ.get("POSTGRES_BIN"):
        return Path(given)
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    if found := debian[-1] if debian else shutil.which("initdb"):
        return Path(found).resolve().parent
    raise FileNotFoundError("these tests need PostgreSQL: run make system-packages, or set POSTGRES_BIN")


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def _quick_verifier(password):
    """Return how SCRAM stores a password, with one round of hashing: 4,096 are most of the time of a connection."""
    salt = secrets.token_bytes(16)
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 1)
    client, server = (hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key"))
    salt, stored, server = (
        b64encode(one).decode() for one in (salt, hashlib.sha256(client).digest(), server)
    )
    return f"SCRAM-SHA-256$1:{salt}${stored}:{server}"


class Server:
    """``with Server() as server`` makes and starts it, and deletes it at the end.

    Args:
        settings: those of postgresql.conf.
        folder: where its files go; the folder for temporary files by default.
        primary: a server that it follows as a replica, until it is promoted.
    """

    def __init__(self, settings=WITHOUT_SYNC, folder=None, primary=None):
        self.programs = find_programs()
        self.primary = primary
        self.password = primary.password if primary else secrets.token_hex(8)
        self.folder = Path(tempfile.mkdtemp(prefix="durable-queue-postgres-", dir=folder))
        self.port = free_port()
        self.settings = {**SETTINGS, "listen_addresses": "127.0.0.1", "port": self.port, **settings}
        self._process = None
        # PostgreSQL refuses to run as root.
        self.as_owner = {"cwd": self.folder}
        if os.name == "posix" and os.geteuid() == 0:
            shutil.chown(self.folder, "nobody")
            if folder is not None:
                Path(folder).chmod(0o711)
            self.as_owner |= {"user": "nobody", "group": 65534, "extra_groups": []}

    def __enter__(self):
        try:
            # Making the files takes a second or more, in which another test could be given the same port.
            with socket.create_server(("127.0.0.1", self.port)):
                self.create()
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.stop()
        shutil.rmtree(self.folder)

    @property
    def dsn(self):
        """The address of the superuser, with the password."""
        return self.dsn_of()

    def dsn_of(self, user=USER, password=None, *, port=None, database="postgres"):
        """Return the address for another role, port or database."""
        return f"postgresql://{user}:{password or self.password}@127.0.0.1:{port or self.port}/{database}"

    def execute(self, statement, parameters=None):
        """Run a statement as the superuser, and return its rows."""
        with psycopg.connect(self.dsn, autocommit=True) as connection:
            cursor = connection.execute(statement, parameters)
            return [] if cursor.rownumber is None else cursor.fetchall()

    def add_role(self, name, options=""):
        """Make a role that can log in with the server's password, and return its address."""
        self.execute(f"CREATE ROLE {name} LOGIN PASSWORD '{_quick_verifier(self.password)}' {options}")
        return self.dsn_of(name)

    def create(self):
        """Make the files."""
        if self.primary:
            options = ["--write-recovery-conf", "--checkpoint=fast", "--no-sync"]
            self.run("pg_basebackup", *options, f"--dbname={self.primary.dsn}", "--pgdata=data")
            return
        (self.folder / "password").write_text(_quick_verifier(self.password))
        (self.folder / "password").chmod(0o644)
        options = [
            "--locale=C",
            "--locale-provider=icu",
            "--icu-locale=de-DE",
            "--encoding=UTF8",
            "--no-sync",
        ]
        access = [f"--username={USER}", "--pwfile=password", "--auth=scram-sha-256"]
        self.run("initdb", *options, *access, "data")

    def run(self, program, *arguments):
        """Run one of PostgreSQL's programs in the folder of the server."""
        done = subprocess.run(
            [self.programs / program, *arguments],
            capture_output=True,
            text=True,
            check=False,
            **self.as_owner,
        )
        assert done.returncode == 0, done.stdout + done.stderr

    def start(self):
        """Start it, and wait until it answers."""
        options = [f"--{name}={value}" for name, value in self.settings.items()]
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [self.programs / "postgres", "-D", "data", *options], stdout=log, stderr=log, **self.as_owner
            )
        deadline = time.monotonic() + 60
        while self._process.poll() is None and time.monotonic() < deadline:
            with suppress(psycopg.OperationalError):
                self.execute("SELECT")
                return
            time.sleep(0.02)
        raise RuntimeError(f"PostgreSQL has not started:\n{(self.folder / 'log').read_text()[-2000:]}")

    def stop(self):
        """Shut it down as an administrator does: sessions are ended with an error."""
        if self._process is not None:
            self._process.send_signal(signal.SIGINT)
            self._process.wait()
            self._process = None

    def move(self, *afterwards):
        """Replace it with a new server at the same port, by a dump and a restore; run some statements there first."""
        public = self.port
        self.stop()
        # At another port, so that no client writes after the dump, or sees a part of the restore.
        self.port = self.settings["port"] = free_port()
        self.start()
        self.run("pg_dump", "--file=moved.sql", self.dsn)
        self.stop()
        shutil.rmtree(self.folder / "data")
        self.create()
        self.start()
        self.run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", "--file=moved.sql", self.dsn)
        for statement in afterwards:
            self.execute(statement)
        self.stop()
        self.port = self.settings["port"] = public
        self.start()

    def kill(self):
        """Kill all its processes at once, so that the next start has to recover."""
        self._process.send_signal(signal.SIGSTOP)
        children = psutil.Process(self._process.pid).children()
        for child in children:
            with suppress(psutil.NoSuchProcess):
                child.kill()
        self._process.kill()
        self._process.wait()
        self._process = None
        # They keep the shared memory until they have ended, and nothing may reap them.
        for child in children:
            with suppress(psutil.NoSuchProcess):
                while child.status() != psutil.STATUS_ZOMBIE:
                    time.sleep(0.005)


if __name__ == "__main__":
    with Server() as server:
        print(server.dsn, flush=True)
        sys.stdin.read()
