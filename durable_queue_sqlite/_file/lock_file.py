"""The exclusive lock on the file beside a database.

Windows takes it with filelock. On POSIX we call `flock` ourselves, because importing filelock adds an audit hook. That
hook slows the whole program, and refuses a fork while another thread forks.
"""

import errno
import os
import stat
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

from durable_queue_sqlite._file.descriptors import descriptors, no_fork
from durable_queue_sqlite._file.owner import create_file

if sys.platform != "win32":
    import fcntl


class LockFile:
    """A lock that any thread may release. Its file is never deleted, so that all contenders lock the same one."""

    def __init__(self, path: str, database: str) -> None:
        self._path, self._database = Path(path), Path(database)
        # Every user who may write to the database may consume it.
        self._mode = stat.S_IMODE(self._database.stat().st_mode) & 0o666 | 0o600
        self._pid = os.getpid()

    if sys.platform == "win32":

        def try_acquire(self) -> bool:
            """Take the lock if it is free, and return whether it was."""
            from filelock import FileLock, Timeout  # noqa: PLC0415 - slow to load, and only for a consumer

            self._lock = FileLock(self._path, mode=self._mode, thread_local=False)
            with suppress(Timeout):
                self._lock.acquire(timeout=0)
            return self._lock.is_locked

        def release(self) -> None:
            """Release the lock."""
            self._lock.release()

    else:

        def try_acquire(self) -> bool:
            """Take the lock if it is free, and return whether it was."""
            create_file(self._path, self._mode, like=self._database)
            with no_fork, suppress(BlockingIOError, FileNotFoundError), ExitStack() as undo:
                # A symbolic link could lead the holder's note into any other file.
                descriptor = os.open(self._path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK)
                undo.callback(os.close, descriptor)
                self._check_owner(os.fstat(descriptor).st_uid)
                # Some file systems report a taken lock as a lack of permission.
                with suppress(PermissionError):
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    # A file that was deleted meanwhile excludes nobody.
                    if os.fstat(descriptor).st_nlink:
                        descriptors[self] = descriptor
                        undo.pop_all()
            return self in descriptors

        def release(self) -> None:
            """Release the lock. A forked child leaves it to its parent, even if C code has forked without our hook."""
            with no_fork:
                if self._pid == os.getpid() and (descriptor := descriptors.pop(self, None)) is not None:
                    # Closing is not enough, because a child that is being started has the descriptor too.
                    with suppress(OSError):
                        fcntl.flock(descriptor, fcntl.LOCK_UN)
                    with suppress(OSError):
                        os.close(descriptor)

        def _check_owner(self, owner: int) -> None:
            """Refuse a stranger's file in a folder like /tmp, where the stranger could replace it while we hold it."""
            folder = self._path.parent.stat()
            trusted = os.geteuid(), folder.st_uid, self._database.stat().st_uid
            if folder.st_mode & stat.S_ISVTX and owner not in trusted:
                raise PermissionError(errno.EACCES, f"its owner has the uid {owner}")
