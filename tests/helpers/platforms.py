"""Marks for tests that some systems cannot run. Their modules can be imported everywhere all the same."""

import ctypes
import signal
import sys
import threading

import pytest

IS_WINDOWS = sys.platform == "win32"
IS_WINE = IS_WINDOWS and hasattr(ctypes.windll.ntdll, "wine_get_version")

HAS_LAUNCHER = IS_WINDOWS and sys.prefix != sys.base_prefix
"""In a virtual environment on Windows, `sys.executable` is a launcher that starts the interpreter as its child."""

INTERPRETER = sys._base_executable if HAS_LAUNCHER else sys.executable
"""Python without that launcher. It finds the virtual environment only if it gets `FOR_INTERPRETER` as variables."""

FOR_INTERPRETER = {"__PYVENV_LAUNCHER__": sys.executable} if HAS_LAUNCHER else {}


def signal_main_thread(number):
    """Deliver a signal as if it came from outside. Windows always receives that in another thread."""
    if IS_WINDOWS:
        signal.raise_signal(number)
    else:
        signal.pthread_kill(threading.main_thread().ident, number)


def not_on_windows(reason):
    return pytest.mark.skipif(IS_WINDOWS, reason=reason)


def not_under_wine(reason):
    """For a test that should pass on Windows itself."""
    return pytest.mark.skipif(IS_WINE, reason=reason)


needs_windows = pytest.mark.skipif(not IS_WINDOWS, reason="is about Windows; `make test-windows` runs it")
needs_posix = not_on_windows("needs the signals, shell or calls of POSIX")
needs_signals = not_on_windows("Windows cannot send a signal to a single process")
needs_sh = not_on_windows("is about the shells or scripts of POSIX")
needs_pty = not_on_windows("Windows has no pseudo-terminals of this kind")
needs_modes = not_on_windows("Windows has no file modes and owners of this kind")
needs_symlinks = not_on_windows("a symbolic link takes a privilege on Windows, and Wine makes none")
removes_open_files = not_on_windows("Windows lets nobody delete, move or replace an open file")
needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs what Linux tells in /proc")

needs_lazy_imports = pytest.mark.skipif(
    sys.version_info < (3, 15), reason="`.ci/windows` may have to test with Python 3.14"
)
