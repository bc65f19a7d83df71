"""What has to hold for systems and Python versions that the suite is not running on."""

import runpy
import sys

import pytest

import durable_queue_sqlite
from tests.architecture.sources import ROOT
from tests.helpers.platforms import not_on_windows
from tests.sqlite.support import run_python

pytestmark = pytest.mark.slow

IMPORT_WITHOUT_POSIX = """
    import importlib, os, signal, sys, time
    # These choose by the name of the system, which stays what it is.
    import distributed, freezegun, hypothesis, psutil, pytest
    import durable_queue._command.jobs.run, durable_queue_sqlite

    for number in signal.Signals:
        if number.name not in ("SIGABRT", "SIGFPE", "SIGILL", "SIGINT", "SIGSEGV", "SIGTERM"):
            delattr(signal, number.name)
    for module, names in ((os, "fork killpg mkfifo"), (signal, "alarm pthread_kill"), (time, "tzset")):
        for name in names.split():
            vars(module).pop(name, None)
    sys.modules.update(dict.fromkeys(["fcntl", "grp", "pty", "pwd", "resource", "termios"]))

    for name in sys.argv[2:]:
        # As pytest does for folders that are no packages.
        sys.path.append(os.path.join(sys.argv[1], *name.split(".")[:-1]))
        try:
            importlib.import_module(name)
        except (AttributeError, ImportError) as error:
            print(name, error)
        sys.path.pop()
"""


@pytest.mark.integration
def test_every_test_module_can_be_imported_without_what_windows_lacks():
    """After one error in collecting, pytest runs no test at all."""
    paths = sorted([*ROOT.glob("tests/**/conftest.py"), *ROOT.glob("tests/**/test_*.py")])
    modules = [".".join(file.relative_to(ROOT).with_suffix("").parts) for file in paths]

    assert run_python(IMPORT_WITHOUT_POSIX, ROOT, *modules).splitlines() == []


@not_on_windows("it loads modules for POSIX")
def test_android_has_the_locks_and_sockets_of_linux(monkeypatch):
    folder = durable_queue_sqlite.__path__[0]
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "android")
        locks, sockets = (runpy.run_path(f"{folder}/{name}.py") for name in ("_file/ofd", "_wake/sockets"))

    assert locks["ABI"] == locks["ABIS"]["linux"]
    assert sockets["HAS_ABSTRACT_NAMES"]
