"""Runs `pinned_program`, and reads the digests that it has stored.

As a script it prints them. To pin them for another Python, run it with that Python and with the sources of 0.5.0:

    PYTHONPATH=release-0.5.0 python3.16 tests/cache/pinned/pinned_digests.py > tests/cache/pinned/3.16.json
"""

import asyncio
import json
import os
from contextlib import chdir, suppress
from unittest.mock import patch

from pinned_program import TASKS, Row, Size, everything

from durable_queue import MemoryQueueStorage, TaskFailedError, run


def stored_digests():
    """Return the entries by the labels of their calls, and what a run knows its working directory by."""
    storage = MemoryQueueStorage()
    # The working directory is a part of some digests.
    with chdir("/"), patch.dict(os.environ, PINNED_MODEL="small"), suppress(TaskFailedError):
        # Windows sets this, and the name `os` in the code would then count as that variable.
        os.environ.pop("OS", None)
        run(everything.bind(Row(1, Size.LARGE, ["ä"]), fails=True), storage, tasks=TASKS)
    found = dict(_entries_in(storage))
    [root] = [task for task in asyncio.run(storage.get_all()) if task.type == "everything"]
    found["mark of the folder"] = root.metadata["durable_queue.run"].split()[1]
    return found


def _entries_in(storage):
    for name, entry in storage._entries.items():
        [result] = json.loads(entry.text)
        if type(result) is str:
            yield "entry of the folders", name
        else:
            # These are no digests, and not every release stores them.
            result.pop("changed_texts", None)
            result.pop("is_exact", None)
            result.pop("is_observed", None)
            for field in {"given_files", "global_files"} & result.keys():
                result[field] = [state[:4] for state in result[field]]
            yield f"entry of {json.loads(result.pop('result_text'))}", {"name": name, **result}


if __name__ == "__main__":
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in sorted(stored_digests().items())]
    print("{", ",\n".join(lines), "}", sep="\n")
