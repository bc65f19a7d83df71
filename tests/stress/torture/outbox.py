"""Calls with `in_order` that journal themselves, for `order_scenario` and `multi_process`."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import permutations
from math import inf
from typing import Any

from durable_queue import DurableQueue, RetryPolicy, TaskContext, TaskStateError, task
from tests.stress.torture.journal import Journal, Line
from tests.stress.torture.order_law import Append, Attempt, check_arrival, check_order

TYPES = ("send", "split")

STRICT = "strict item"
"""The group whose calls are strict."""

FATES = ("plain", "flaky", "parent", "doomed", "doomed parent")
"""A flaky call fails once, and a doomed one always. A parent has a flaky child, and a plain or a doomed one."""


class Outbox:
    """The functions and the calls of one process.

    Args:
        pause: returns the seconds that an attempt takes.
    """

    def __init__(self, journal: Journal, pause: Callable[[], float] = float) -> None:
        self._journal = journal
        self._ids: dict[str, str] = {}

        @task(
            type="send",
            rerun_interrupted=True,
            retry_policy=RetryPolicy.fixed(max_attempts=2, delay=0.1),
            retry_if=lambda error: isinstance(error, OSError),
        )
        async def send(name: str, group: str, fate: str) -> None:
            with self._attempt(group, name):
                await asyncio.sleep(pause())
                if fate == "doomed":
                    raise ValueError("as scripted")
                if fate == "flaky" and TaskContext.current().attempt == 1:
                    raise OSError("as scripted")
                self._note("arrival", group, text=name)

        @task(type="split", rerun_interrupted=True)
        async def split(name: str, group: str, fate: str) -> list[None]:
            with self._attempt(group, name):
                fates = "flaky", "plain" if fate == "parent" else "doomed"
                return [send.bind(name, group, one).output for one in fates]

        self._send, self._split = send, split

    def register(self, queue: DurableQueue) -> None:
        queue.register(self._send)
        queue.register(self._split)

    async def append(self, queue: DurableQueue, group: str, fates: dict[str, str], **options: Any) -> None:
        """Enqueue a call for each text, in one write."""
        calls = [
            (self._split if "parent" in fate else self._send).bind(text, group, fate)
            for text, fate in fates.items()
        ]
        self._note("append", group, fates=fates)
        ids = await queue.enqueue_all(
            calls, group=group, in_order=True if group == STRICT else "skip_failed", **options
        )
        self._note("answer", group, fates=fates)
        self._ids.update(zip(fates, ids, strict=True))

    async def cancel(self, queue: DurableQueue, group: str, text: str) -> None:
        self._note("cancel", group, text=text)
        await queue.cancel(self._ids[text])

    async def end_stop(self, queue: DurableQueue, verb: str) -> bool:
        """Cancel or delete the task that stops the strict group; return whether there was one."""
        for failed in await queue.get_tasks(status="failed", group=STRICT):
            if failed.parent_id is None:
                self._note("end of stop", STRICT, text=failed.payload["name"])
                await getattr(queue, verb)(failed.id)
                return True
        return False

    async def retry(self, queue: DurableQueue, group: str, text: str) -> None:
        self._note("retry", group, text=text)
        with suppress(TaskStateError):
            await queue.retry(self._ids[text])

    @contextmanager
    def _attempt(self, group: str, text: str) -> Iterator[None]:
        begun = time.monotonic()
        self._note("attempt", group, text=text, begun=begun)
        try:
            yield
        finally:
            self._note("attempt", group, text=text, begun=begun)

    def _note(self, what: str, group: str, **facts: Any) -> None:
        self._journal.note("order", what=what, group=group, time=time.monotonic(), **facts)


def check_outbox(lines: Sequence[Line], *, is_finished: bool) -> Iterator[str]:
    """Yield the findings from the journal lines of the kind "order", which are in order for each process."""
    groups = defaultdict(lambda: defaultdict(list))
    for line in lines:
        groups[line["group"]][line["what"]].append(line)
    for group, own in groups.items():
        appends = _appends(own)
        # An attempt has a second line unless its process was killed.
        ends = {(line["text"], line["begun"]): line["time"] for line in own["attempt"]}
        findings = list(check_order(appends, [Attempt(*start, ended) for start, ended in ends.items()]))
        if group == STRICT:
            findings += _check_stops(own, appends)
        if is_finished:
            findings += check_arrival(appends, {line["text"] for line in own["arrival"]})
        yield from (f"{group}: {finding}" for finding in findings)


def _check_stops(lines: dict[str, list[Line]], appends: list[Append]) -> Iterator[str]:
    """S32.10: yield each attempt that began behind a doomed call, before somebody had ended that stop."""
    ended = {line["text"]: line["time"] for line in reversed(lines["end of stop"])}
    begun = {line["text"]: line["begun"] for line in reversed(lines["attempt"])}
    for doomed, later in permutations(appends, 2):
        is_behind = doomed.may_die and doomed.precedes(later)
        if is_behind and begun.get(later.text, inf) < ended.get(doomed.text, inf):
            yield f"{later.text!r} ran behind the failed {doomed.text!r}"


def _appends(lines: dict[str, list[Line]]) -> list[Append]:
    answers = {text: line["time"] for line in lines["answer"] for text in line["fates"]}
    cancelled, retried = ({line["text"] for line in lines[verb]} for verb in ("cancel", "retry"))
    return [
        Append(
            text,
            line["time"],
            answers.get(text, inf),
            ahead=list(line["fates"])[:place],
            may_die="doomed" in fate or text in cancelled,
            is_retried=text in retried,
        )
        for line in lines["append"]
        for place, (text, fate) in enumerate(line["fates"].items())
    ]
