"""The packages of earlier releases, from the repository's history."""

import compileall
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

ROOT = Path(__file__).parents[2]
_UNPACKED = ROOT / "build" / "releases" / sys.implementation.cache_tag


def packages_of(commit):
    """Return a folder with the compiled packages of a commit. All tests share it, so none may change it.

    Compiling a release takes several times as long as a short program, and the tests start hundreds of those.
    """
    folder = _UNPACKED / commit
    if not folder.exists():
        _UNPACKED.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=_UNPACKED) as scratch:
            archive, packages = Path(scratch, "packages.zip"), Path(scratch, "packages")
            command = ["git", "archive", "-o", archive, commit, "durable_queue", "durable_queue_sqlite"]
            if not shutil.which("git") or subprocess.call(command, cwd=ROOT):
                pytest.skip(f"needs git and a clone with the commit {commit}")
            shutil.unpack_archive(archive, packages)
            assert compileall.compile_dir(packages, quiet=1)
            try:
                packages.rename(folder)
            except OSError:
                # Another worker may have been faster.
                if not folder.exists():
                    raise
    return folder
