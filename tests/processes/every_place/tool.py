"""A program for tasks to start: ``python tool.py FOLDER MANNER``. It prints "ready", and works until there is "go".

It then exits with the number in "status". Its manner says what SIGTERM does: "polite" exits with 0, "deaf" ignores the
signal, and "slow" exits with 0 once there is "release". "parent" is polite, and has a child that works for ever.
"""

# ruff: noqa: PTH110, PTH123 - `pathlib` would double the time of its start
import os
import signal
import sys
import time

folder, manner = sys.argv[1:]
os.chdir(folder)


def note(word):
    with open("journal", "a") as journal:
        journal.write(f"{word} {os.getpid()}\n")


def wait_for(name):
    # With a limit, so that a failed test leaves nothing behind for long.
    for _ in range(20_000):
        if os.path.exists(name):
            return
        time.sleep(0.01)
    sys.exit(99)


def on_sigterm(*_):
    note("asked")
    if manner == "slow":
        wait_for("release")
    if manner != "deaf":
        note("ended")
        sys.exit(0)


signal.signal(signal.SIGTERM, on_sigterm)
note("began")
if manner == "parent":
    import subprocess

    command = [sys.executable, "-S", __file__, folder, "child"]
    # Under Wine the console keeps this program's output open for as long as any process uses that console.
    flags = getattr(subprocess, "DETACHED_PROCESS", 0)
    subprocess.Popen(command, stdout=subprocess.PIPE, creationflags=flags).stdout.readline()
print("ready", flush=True)
wait_for("never" if manner == "child" else "go")
with open("status") as status:
    sys.exit(int(status.read()))
