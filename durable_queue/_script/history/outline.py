"""Describes the calls of a start as the program has written them, before any value is known.

The *shape* of a call stands for its function and its arguments, with the shapes of its inputs in place of their
results. Its *place* stands for the call that has made it, and for the calls that take its output. Two rows may each
draw a ticket with equal calls, and only the place says whose ticket is whose.
"""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from hashlib import blake2b

from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import split_off_ids
from durable_queue._core.util import json_text
from durable_queue._script.marks import LIST, is_root


class Outline:
    """The shapes and the places of some tasks, by id."""

    def __init__(self) -> None:
        self.shapes: dict[str, str] = {}
        self.places: dict[str, str] = {}

    def add(self, tasks: Sequence[StoredTask], spawned: Mapping[str, Sequence[str]]) -> None:
        """Take some tasks, each after its inputs, and the ids of those that each spawner has spawned.

        The root does not count, because its arguments may hold all the rows.
        """
        tasks = [task for task in tasks if not (is_root(task) or task.type == LIST)]
        for task in tasks:
            text, ids = split_off_ids(task.payload_text) if task.takes_outputs else (task.payload_text, [])
            self.shapes[task.id] = digest([task.type, text, list(map(self.shapes.get, ids)), keys_of(task)])
        spawners = {id_: spawner for spawner, ids in spawned.items() for id_ in ids}
        readers: defaultdict[str, list[tuple[str, str]]] = defaultdict(list)
        for task in reversed(tasks):
            maker = self.shapes.get(task.parent_id or spawners.get(task.id, ""))
            self.places[task.id] = place = digest([maker, sorted(readers.pop(task.id, ()))])
            if task.takes_outputs:
                arguments = json_text.plain(task.payload_text)
                outputs = arguments.pop(json_text.OUTPUTS)
                # A call that takes a list of outputs may get further rows, so only its texts and numbers count.
                scalars = {name: one for name, one in arguments.items() if type(one) in json_text.SCALARS}
                as_join = digest([task.type, scalars, place])
                for id_, name, *path in outputs:
                    readers[id_].append((name, as_join if path else self.shapes[task.id] + place))


def keys_of(task: StoredTask) -> tuple[str | None, ...]:
    """Return the keys by which the program tells calls with equal arguments apart."""
    return task.key, task.deduplication_key, task.idempotency_key


def digest(value: object) -> str:
    """Return a digest of a JSON value. Releases up to 0.9.0 have stored such digests."""
    return blake2b(json.dumps(value, sort_keys=True).encode(), digest_size=12).hexdigest()
