"""Run the page about PostgreSQL with another interpreter, in an empty folder: does what it has installed work?"""

import os
import subprocess
import sys
from tempfile import TemporaryDirectory

from tests.docs.pages import ROOT, blocks
from tests.postgres.server import Server

if __name__ == "__main__":
    page = blocks(ROOT / "docs" / "how-to" / "postgresql.md")
    source = "".join(block.code for block in page if block.language == "python")
    with Server() as server, TemporaryDirectory() as folder:
        environment = {**os.environ, "DATABASE_URL": server.dsn}
        subprocess.run(
            [sys.argv[1], "-I", "-c", source], cwd=folder, env=environment, check=True, timeout=120
        )
