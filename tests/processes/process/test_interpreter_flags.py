"""A handler's process runs with the options of the queue's interpreter."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import durable_queue

pytestmark = pytest.mark.medium

PROGRAM = """
import dataclasses, sys
from durable_queue import BlockingQueue, MemoryQueueStorage

@dataclasses.dataclass
class Ask:
    task_type = "ask"

def settings(task, context):
    return [sys.flags.optimize, sys.flags.dont_write_bytecode, sys.flags.utf8_mode, sys.warnoptions[-1:]]

if __name__ == "__main__":
    queue = BlockingQueue(MemoryQueueStorage())
    queue.register(Ask, settings, run_in="process")
    with queue:
        print(queue.result(queue.enqueue(Ask())))
"""


def test_options_reach_the_process(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [
        sys.executable,
        "-OO",
        "-B",
        "-X",
        "utf8",
        "-W",
        "ignore::FutureWarning",
        tmp_path / "program.py",
    ]
    environment = {**os.environ, "PYTHONPATH": str(Path(durable_queue.__file__).parents[1])}

    printed = subprocess.check_output(command, env=environment, text=True)

    assert printed.strip() == "[2, 1, 1, ['ignore::FutureWarning']]"
