"""Explain why a program did not start, where the system's own error misleads."""

from __future__ import annotations

import codecs
import errno
import os
import shlex
import sys
from collections.abc import Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path

from durable_queue._command.jobs.job_values import POSIX_SHELLS

_NOT_EXECUTED = (126, 127)
"""The exit statuses of shells and of ``env`` for a program that they could not start."""

_WINDOWS_LINE_ENDS = "has Windows line ends (CRLF); save it with LF"


def describe_start_error(
    error: OSError, command: tuple[str, ...] | str, cwd: Path, env: Mapping[str, str]
) -> str:
    """Return the message for an error of starting a process."""
    with suppress(OSError):
        if not cwd.is_dir():
            return f"there is no folder {str(cwd)!r} to run it in"
    reason = error.strerror or str(error)
    if str(error.filename) == str(cwd):
        return f"cannot enter the folder {str(cwd)!r}: {reason}"
    if isinstance(command, str):
        return f"cannot start the shell: {reason}"
    program = command[0]
    scripts = (f"{program}.cmd", f"{program}.bat") if sys.platform == "win32" else ()
    if any(_find(script, cwd, env) for script in scripts):
        return f"cannot start {program!r}: it is a script for cmd.exe; write run as a string"
    file = _find(program, cwd, env)
    if file is None:
        # A search reports the error of any folder in PATH that cannot be entered.
        is_from_path = error.errno in (errno.EACCES, errno.ENOTDIR) and not _is_path(program)
        if error.errno == errno.ENOENT or is_from_path:
            return f"command not found: {program!r}{_lookup_hint(program, cwd)}"
    elif error.errno == errno.EACCES and not os.access(file, os.X_OK):
        reason += "; make it executable with chmod +x"
    elif error.errno in (errno.ENOENT, errno.ENOEXEC) and sys.platform != "win32":
        if defect := _script_defect(file, cwd):
            reason = f"it {defect}"
        elif error.errno == errno.ENOEXEC:
            reason += "; a script needs a first line such as #!/bin/sh"
        else:
            reason = "it exists, but its loader does not; it may be built for another system"
    return f"cannot start {program!r}: {reason}"


def describe_script_error(
    status: int, run: tuple[str, ...] | str, cwd: Path, env: Mapping[str, str]
) -> str | None:
    """Return the defect of the script that a failed command begins with, or None if none is evident."""
    if sys.platform == "win32":
        return None
    words = _first_words(run) if isinstance(run, str) else run
    if len(words) > 1 and Path(words[0]).name in POSIX_SHELLS:
        return f"{words[1]!r} {_WINDOWS_LINE_ENDS}" if _first_line(cwd / words[1]).endswith(b"\r\n") else None
    file = _find(words[0], cwd, env) if words and status in _NOT_EXECUTED else None
    defect = _script_defect(file, cwd) if file else None
    return f"{words[0]!r} {defect}" if defect else None


def _first_words(text: str) -> tuple[str, ...]:
    words = shlex.shlex(text, posix=True, punctuation_chars=True)
    words.whitespace_split = True
    try:
        return tuple(islice(words, 2))
    except ValueError:
        return ()


def _is_path(program: str) -> bool:
    return "/" in program or os.sep in program


def _find(program: str, cwd: Path, env: Mapping[str, str]) -> Path | None:
    folders = [""] if _is_path(program) else os.get_exec_path(env)
    return next(filter(os.path.isfile, (cwd / folder / program for folder in folders)), None)


def _lookup_hint(program: str, cwd: Path) -> str:
    if sys.platform != "win32" and _find(f"./{program}", cwd, {}):
        return f"; for the file in the job's folder, write {f'./{program}'!r}"
    if program.startswith(("~", "$")) or " " in program:
        return "; the items of a list are neither split nor expanded, unlike a string for the shell"
    return ""


def _first_line(file: Path) -> bytes:
    with suppress(OSError):
        # Opening a FIFO would block.
        if file.is_file():
            with file.open("rb") as reader:
                return reader.readline(512)
    return b""


def _script_defect(file: Path, cwd: Path) -> str | None:
    line = _first_line(file)
    if line.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "begins with a byte order mark; save it as UTF-8 without one"
    if not line.startswith(b"#!"):
        return None
    if line.endswith(b"\r\n"):
        return _WINDOWS_LINE_ENDS
    words = os.fsdecode(line[2:]).split()
    if words and _find(str(cwd / words[0]), cwd, {}) is None:
        return f"names the interpreter {words[0]!r} in its first line, which does not exist"
    return None
