"""Runs a batched function, and reads the entries of its items. `batches.json` has them for each version of Python.

PYTHONPATH=release-0.8.0 python3.16 tests/cache/pinned/pinned_batches.py
"""

import json

from durable_queue import MemoryQueueStorage, batched, run, task

SCALE = 2


@task(cache=True)
@batched(10)
def embed(texts: list[str], model: str = "small") -> list[int]:
    return [SCALE * len(text) for text in texts]


def stored_entries():
    """Return the digest of each entry by its name."""
    storage = MemoryQueueStorage()
    run([embed.bind("a"), embed.bind("bb", "large")], storage, tasks=[embed])
    return {name: json.loads(entry.text)[0]["digest"] for name, entry in sorted(storage._entries.items())}


if __name__ == "__main__":
    print(json.dumps(stored_entries()))
