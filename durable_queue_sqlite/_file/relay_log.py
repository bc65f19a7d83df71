"""The file ``DATABASE-relay``, in which the consumer notes the tasks that it runs ahead of their commit.

The file is mapped into memory. What is written there outlives the process, and takes no system call, which would hand
the GIL to another thread. The file is never synced.

Each entry follows its length and a checksum. The checksum covers all earlier entries too, so the rest of an older and
longer log is not taken for a part of the current one.
"""

import os
import stat
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final
lazy import mmap
lazy import shutil
lazy import zlib

from durable_queue.storage import RelayLog
from durable_queue_sqlite._errors import error_for
from durable_queue_sqlite._file.owner import open_new_file

SUFFIX: Final = "-relay"

SIZE: Final = 512 * 1024
"""The size of the file in bytes. A result that does not fit any more is stored by the next commit."""

_LEAST_FREE: Final = 32 * SIZE
"""With fewer free bytes on the disk, they are left to the database."""

_HEADER: Final = struct.Struct("<II")

# In a folder like /tmp, a stranger could put a link or a pipe under the name.
_ONLY_FILES: Final = getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_NONBLOCK", 0)


class FileRelayLog(RelayLog):
    """The relay log of one database. Its file exists from the first entry until `clear`."""

    def __init__(self, database: str) -> None:
        self._database = database
        self._path = database + SUFFIX
        self._memory: mmap.mmap | None = None
        self._end = self._checksum = 0

    def append(self, entry: bytes, *, is_first: bool) -> bool:
        if is_first:
            self._end = self._checksum = 0
            try:
                self._ensure_file()
            except OSError:
                self.clear()
        start = self._end
        end = start + _HEADER.size + len(entry)
        if self._memory is None or end > SIZE:
            return False
        self._end, self._checksum = end, zlib.crc32(entry, self._checksum)
        self._memory[start:end] = _HEADER.pack(len(entry), self._checksum) + entry
        return True

    def _ensure_file(self) -> None:
        """Make the file, unless it is mapped already and nobody has deleted or emptied it since."""
        with suppress(FileNotFoundError):
            if self._memory is not None and Path(self._path).stat().st_size == SIZE:
                return
        self.clear()
        database = Path(self._database)
        if shutil.disk_usage(database.parent).free < _LEAST_FREE:
            return
        mode = stat.S_IMODE(database.stat().st_mode) & 0o666 | 0o600
        with os.fdopen(open_new_file(Path(self._path), mode, like=database), "r+b") as file:
            # With a sparse file, a full disk would kill the process when it writes to the memory.
            file.write(bytes(SIZE))
            file.flush()
            self._memory = mmap.mmap(file.fileno(), SIZE)

    def read(self) -> list[bytes]:
        try:
            with open(
                self._path, "rb", opener=lambda path, flags: os.open(path, flags | _ONLY_FILES)
            ) as file:
                return _entries_in(file.read(SIZE) or b"")
        except FileNotFoundError:
            return []
        except OSError as error:
            raise error_for(self._path, "read", error) from error

    def clear(self) -> None:
        self.close()
        with suppress(OSError):
            Path(self._path).unlink()

    def close(self) -> None:
        """Let go of the file, and leave it for the next consumer."""
        memory, self._memory = self._memory, None
        if memory is not None:
            memory.close()


def _entries_in(content: bytes) -> list[bytes]:
    entries: list[bytes] = []
    end = checksum = 0
    while (start := end + _HEADER.size) <= len(content):
        length, expected = _HEADER.unpack_from(content, end)
        entry = content[start : (end := start + length)]
        if not entry or (checksum := zlib.crc32(entry, checksum)) != expected:
            break
        entries.append(entry)
    return entries
