"""The shell of a job that names none. It must not hide a failed command behind a later one that succeeds."""

import os
import re
import shutil
import sys
from pathlib import Path

_SYSTEM_SHELL = "cmd" if sys.platform == "win32" else "/bin/sh"

_HARMLESS_IN_CMD = re.compile(r'\^.|"[^"]*"?|[<>]&|&&|\|\|')
"""Escapes, quoted texts, redirections such as 2>&1, and the operators that look at an exit status."""


def find_bash() -> str | None:
    """Return the absolute path of bash, or None. A job's own PATH and folder do not count."""
    found = shutil.which("bash") or shutil.which("bash", path=os.defpath)
    return str(Path(found).absolute()) if found else None


def in_bash(command: str) -> tuple[str, ...]:
    """Return the arguments that run a shell command, and end it at its first failure."""
    # With --posix, -e also holds inside $(...), even in the bash 3.2 of macOS, and bash reads no start-up file.
    return find_bash() or "bash", "--posix", "-e", "-o", "pipefail", "-c", command


def hiding_operator(command: str) -> str | None:
    """Return the first | or & of a command for cmd.exe, which has no option to report a failure before these."""
    found = re.search(r"[|&]", _HARMLESS_IN_CMD.sub("", command))
    return found[0] if found else None


def is_system_shell(shell: tuple[str, ...] | None) -> bool:
    """Return whether a job names the shell that is the way out where the default one is refused."""
    return shell is not None and shell[0] == _SYSTEM_SHELL
