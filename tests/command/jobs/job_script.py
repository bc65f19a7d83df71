"""The shell of the tests' jobs, the same on every system: runs its argument as Python, with these names."""

# ruff: noqa: PLC0415, PTH110, PTH123, PTH202 - hundreds of jobs start this, so it imports little

import os
import sys
import time

ATTEMPT = int(os.environ.get("DURABLE_QUEUE_ATTEMPT", "1"))


def note(file, text=None):
    """Append a line to a file, by default the id of this process."""
    with open(file, "a", encoding="utf-8") as lines:
        lines.write(f"{text or os.getpid()}\n")


def wait(file="go"):
    """Wait until a file has content, but not long after a test has failed."""
    end = time.monotonic() + 300
    while not (os.path.exists(file) and os.path.getsize(file)):
        if time.monotonic() > end:
            fail()
        time.sleep(0.01)


def fail(status=1):
    sys.exit(status)


def require(file):
    if not os.path.exists(file):
        fail()


def once(file):
    """Create a file, or complete the job if it exists."""
    if os.path.exists(file):
        sys.exit()
    note(file)


def spawn(code):
    import subprocess

    subprocess.Popen([sys.executable, "-S", __file__, code])


def ignore_sigterm():
    import signal

    signal.signal(signal.SIGTERM, signal.SIG_IGN)


def parent():
    if sys.platform != "win32":
        return os.getppid()
    # Wine 8 crashes in `os.getppid`. This is the last field of a PROCESS_BASIC_INFORMATION.
    import ctypes

    fields = (ctypes.c_size_t * 6)()
    ctypes.windll.ntdll.NtQueryInformationProcess(ctypes.c_void_p(-1), 0, fields, ctypes.sizeof(fields), None)
    return fields[5]


def kill_command():
    os.kill(parent(), 9)


if __name__ == "__main__":
    exec(sys.argv[1])
