"""The history of a run, and its stored form."""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, Self

import attrs

from durable_queue._core.model.tasks import StoredTask, TaskStatus
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.transaction import Transaction
from durable_queue._script.marks import HISTORY, is_root

_PIECE = 1_000_000
"""How many characters of the history one task holds. A payload has a limit, and a history has none."""


class Role(NamedTuple):
    """The calls that are compared with each other. A root is never taken for a child of the same function."""

    function: str
    is_root: bool = False

    @classmethod
    def of(cls, task: StoredTask) -> Self:
        """Return the role of a task."""
        return cls(task.type, is_root(task))


@attrs.define(kw_only=True, eq=False)
class EarlierCall:
    """A call that an earlier start has begun. The names of the attributes are stored.

    Attributes:
        task: its last record, with only the idempotency key that the program has given it.
        inputs: the results among its arguments.
        key: the idempotency key that its function has got.
        is_settled: whether its outcome is given again, in place of a call of the function.
        steps: the results of its steps, by name.
        made: the tasks that it has added to the run, as they were before they started.
        spawned: the ids of those of them that it has spawned.
        place: see `outline`.
        has_twin: whether its start has had an equal call in another place.
        turn: counts up with the order in which calls have spawned tasks with `in_order`; 0 for any other call.
        is_accepted: whether the program need not ask for it again, as after `accept_changes`.
        is_of_0_9_0: whether a release up to that one has stored its arguments.
        fingerprint: stands for the arguments, if such a release has kept only the key of the call.
    """

    task: StoredTask
    key: str
    inputs: Results = attrs.Factory(dict)
    is_settled: bool = False
    steps: dict[str, str | None] = attrs.Factory(dict)
    made: list[StoredTask] = attrs.Factory(list)
    spawned: list[str] = attrs.Factory(list)
    place: str = ""
    has_twin: bool = False
    turn: int = 0
    is_accepted: bool = False
    is_of_0_9_0: bool = False
    fingerprint: str | None = None

    @property
    def has_finished(self) -> bool:
        """Whether its function has returned, and is not called again."""
        return self.is_settled and (self.task.status is TaskStatus.COMPLETED or bool(self.task.children))


@attrs.define
class History:
    """What the earlier starts of a run have done.

    Attributes:
        calls: oldest first.
        shapes: by function and shape, how many calls a start has stored that are not settled.
        inherited: the names in the metadata of the roots. These may change with each start, as the id of a trace does.
        owed: by function, how many calls are unfinished.
    """

    calls: list[EarlierCall] = attrs.Factory(list)
    shapes: dict[str, Counter[str]] = attrs.Factory(dict)
    inherited: list[str] = attrs.Factory(list)
    owed: Counter[str] = attrs.Factory(Counter)

    def __bool__(self) -> bool:
        return bool(self.calls or self.shapes)

    @classmethod
    def read(cls, tasks: Iterable[StoredTask]) -> History:
        """Return the history that is stored among some tasks, which are in their order."""
        if not (text := "".join(task.payload["text"] for task in tasks if task.type == HISTORY)):
            return cls()
        data = json.loads(text)
        results = list(map(tuple, data["results"]))
        for fields in data["calls"]:
            fields["task"] = StoredTask.from_texts(*fields["task"])
            fields["made"] = [StoredTask.from_texts(*texts) for texts in fields.get("made", ())]
            fields["inputs"] = {id_: results[index] for id_, index in fields.get("inputs", {}).items()}
        shapes = {function: Counter(numbers) for function, numbers in data["shapes"].items()}
        return cls(
            [EarlierCall(**fields) for fields in data["calls"]],
            shapes,
            data["inherited"],
            Counter(data["owed"]),
        )

    async def write(self, tx: Transaction, metadata: Mapping[str, str]) -> list[str]:
        """Store it in new tasks, and return their ids. They are held and not ended, so no purge deletes them."""
        text, ids = self._to_text() if self else "", list[str]()
        for start in range(0, len(text), _PIECE):
            sequence = await tx.take_sequences()
            task = StoredTask(
                id=f"{HISTORY}.{sequence}",
                type=HISTORY,
                payload={"text": text[start : start + _PIECE]},
                name="the completed calls of an unfinished run; leave it as it is",
                held=True,
                created_at=tx.now,
                sequence=sequence,
                metadata=metadata,
            )
            ids.append(tx.put(task, "enqueued").id)
        return ids

    def _to_text(self) -> str:
        # Many calls may take one large result, so each result is stored once.
        results: dict[object, int] = {}
        calls = []
        for call in self.calls:
            fields: dict[str, Any] = attrs.asdict(call, recurse=False)
            fields["task"] = call.task.to_texts()
            fields["made"] = [task.to_texts() for task in call.made]
            fields["inputs"] = {
                id_: results.setdefault(one, len(results)) for id_, one in call.inputs.items()
            }
            calls.append({name: value for name, value in fields.items() if value})
        data = {
            "calls": calls,
            "results": list(results),
            "shapes": self.shapes,
            "inherited": self.inherited,
            "owed": self.owed,
        }
        return json.dumps(data, separators=(",", ":"))
