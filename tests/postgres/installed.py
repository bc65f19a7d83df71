"""Run the examples for PostgreSQL with another interpreter, in an empty folder: does what it has installed work?"""

import os
import subprocess
import sys
from tempfile import TemporaryDirectory

from tests.docs.pages import ROOT, blocks
from tests.postgres.server import Server

if __name__ == "__main__":
    guides = ROOT / "docs" / "how-to"
    source = "from durable_queue import TaskContext\n" + "".join(
        block.code
        for block in [*blocks(guides / "postgresql.md"), *blocks(guides / "transactions.md")]
        if block.language == "python" and "DATABASE_URL" in block.code
    )
    assert "PostgresEnqueuer" in source
    with Server() as server, TemporaryDirectory() as folder:
        environment = {**os.environ, "DATABASE_URL": server.dsn}
        subprocess.run(
            [sys.argv[1], "-I", "-c", source], cwd=folder, env=environment, check=True, timeout=120
        )
