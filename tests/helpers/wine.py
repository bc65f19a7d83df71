"""Makes up for what Wine 8 lacks. `.ci/windows` has every process of its virtual environment import this first."""

import _thread
import _winapi
import builtins
import errno
import io
import msvcrt
import os
import socket
import sys

_open = io.open
_send = socket.socket.send
# Reentrant, because a signal handler may send too.
_sending = _thread.RLock()


class LockFile(io.FileIO):
    """Windows refuses to read bytes that are locked through another handle; Wine only refuses to lock them."""

    def read(self, size=-1):
        import ctypes  # noqa: PLC0415 - slow to load, and few processes need it

        kernel, handle = ctypes.windll.kernel32, ctypes.c_void_p(msvcrt.get_osfhandle(self.fileno()))
        overlapped = (ctypes.c_uint64 * 4)(0, 0, self.tell(), 0)
        shared_without_waiting = 1
        # -1 becomes the largest length, so a read of the whole file meets every lock.
        if not kernel.LockFileEx(handle, shared_without_waiting, 0, size, 0, overlapped):
            raise PermissionError(errno.EACCES, "Permission denied")
        kernel.UnlockFileEx(handle, 0, size, 0, overlapped)
        return super().read(size)


def open_file(file, mode="r", buffering=-1, *more, **options):
    if (mode, buffering) == ("rb", 0) and str(file).endswith(".lock"):
        return LockFile(file, opener=options.get("opener"))
    return _open(file, mode, buffering, *more, **options)


def send_in_turn(self, *arguments):
    """Wine refuses a non-blocking send while another thread sends on that socket, so asyncio can lose a wake-up."""
    if self.getblocking():
        return _send(self, *arguments)
    with _sending:
        return _send(self, *arguments)


def refuse_symlink(*_, **__):
    """Windows refuses an ordinary user a symbolic link. Wine reports success, and makes none."""
    raise OSError(None, "A required privilege is not held by the client", None, 1314)


def parent_id():
    """Wine crashes in `os.getppid`. The id is the last field of a PROCESS_BASIC_INFORMATION."""
    import ctypes  # noqa: PLC0415 - as above

    fields = (ctypes.c_size_t * 6)()
    ctypes.windll.ntdll.NtQueryInformationProcess(ctypes.c_void_p(-1), 0, fields, ctypes.sizeof(fields), None)
    return fields[5]


io.open = builtins.open = open_file
os.symlink = refuse_symlink
os.getppid = parent_id
socket.socket.send = send_in_turn

# Either would crash the process, and the standard library can do without them.
sys.modules["_wmi"] = None
del _winapi.CopyFile2
