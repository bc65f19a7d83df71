"""Replaces the sleep that stands for work in the examples, so that a test decides when a task ends."""

import os
import time
from pathlib import Path


def work(context):
    """Record the call, then run for as long as the file `busy` exists."""
    with Path("calls").open("a") as calls:
        calls.write(f"{context.task_id} {os.getpid()}\n")
    time.sleep(0.02)
    while Path("busy").exists():
        context.raise_if_cancelled()
        time.sleep(0.02)
