"""The part of `multi_process` in which all processes replace and cancel the tasks of the same keys.

Most calls are drawn at random. The others are *orders* of the driver, which arranges the case that chance hardly
brings: a replacing call begins while the request of a dead process for its key is still open.
"""

import asyncio
import json
import time
from collections import Counter, defaultdict
from math import inf

import attrs

from durable_queue import DurableQueueError
from tests.stress.torture.latest_call import Attempt, Cancel, Edit, check_key

KEY_EVERY = 2
"""Seconds on the monotonic clock, which all processes share, after which they go on to a new key."""

LONG = 20
"""The delay of a note that is replaced or cancelled before it is due."""

AFTER_THE_DEAD = "replaces that met an open request of a dead process"

TWO_UNSTARTED = """
SELECT count(*) || ' unstarted tasks had the key ' || deduplication_key FROM tasks
WHERE type = 'note' AND status < 4 AND started_at IS NULL GROUP BY deduplication_key HAVING count(*) > 1
"""
OPEN_REQUEST = "SELECT id FROM consumer_requests WHERE state < 2 AND id = ?"


@attrs.frozen
class Note:
    task_type = "note"
    key: str
    text: str


class Editor:
    """Makes the calls of one member, and runs its notes."""

    def __init__(self, member):
        self._member, self._queue, self._chance = member, member.queue, member.chance
        self._ids = {}
        self._queue.register(Note, self._upload)

    async def keep_editing(self):
        """Call until the member ends."""
        while self._member.is_calling:
            await asyncio.sleep(self._chance.uniform(0, 0.4))
            key = f"note-{int(time.monotonic() / KEY_EVERY)}"
            if key in self._ids and self._chance.random() < 0.15:
                await self.cancel(key)
            else:
                delay, max_delay = self._chance.choice([(0, None), (0.2, None), (LONG, 0.5)])
                await self.replace(key, delay=delay, max_delay=max_delay)
        self._member.journal.note("finished")

    async def obey(self):
        """Make the calls in the member's file of orders, all at once."""
        orders = json.loads((self._member.folder / f"{self._member.name}.orders").read_text())
        await asyncio.gather(*(getattr(self, verb)(*arguments) for verb, *arguments in orders))
        self._member.journal.note("obeyed")

    async def stop(self):
        self._member.is_stopped = True
        await self._queue.stop()

    async def start(self):
        await self._queue.start()
        self._member.is_stopped = False

    async def follow(self, key, request_id, verb):
        """Replace the task of a key for which a dead process has left a request."""
        # Not in a thread, which would give the queue the time to carry out the request.
        is_open = self._select(OPEN_REQUEST, request_id)
        state = self._queue.run_state
        if await self.replace(key, delay=0.5) and is_open:
            self._note("followed", key, verb=verb, state=state)

    async def replace(self, key, delay=LONG, max_delay=None):
        """Return whether the call was acknowledged."""
        text = self._begin("replace", key)
        try:
            self._ids[key] = await self._queue.enqueue(
                Note(key, text), deduplication_key=key, replace=True, delay=delay, max_delay=max_delay
            )
        except DurableQueueError as error:
            self._note("error", key, text=text, error=self._member.outcome_of(error), message=str(error))
            return False
        self._note("answer", key, text=text, task=self._ids[key])
        for (finding,) in await asyncio.to_thread(self._select, TWO_UNSTARTED):
            self._note("finding", key, finding=finding)
        return True

    async def cancel(self, key):
        text = self._begin("cancel", key, task=self._ids[key])
        try:
            await self._queue.cancel(self._ids[key])
        except DurableQueueError as error:
            self._note("error", key, text=text, error=self._member.outcome_of(error), message=str(error))
        else:
            self._note("answer", key, text=text)

    async def _upload(self, note, context):
        self._note("start", note.key, text=note.text, task=context.task_id, token=context.idempotency_key)
        try:
            await asyncio.sleep(self._chance.uniform(0, 0.3))
        finally:
            self._note("end", note.key, text=note.text)

    def _select(self, query, *parameters):
        with self._member.connect() as database:
            return database.execute(query, parameters).fetchall()

    def _begin(self, verb, key, **facts):
        text = f"{self._member.name}-{next(self._member.numbers)}"
        self._note(verb, key, text=text, **facts)
        return text

    def _note(self, what, key, **facts):
        member = self._member
        member.journal.note("edit", what=what, key=key, member=member.name, time=time.monotonic(), **facts)


def check_edits(lines, exits):
    """S2.16-S2.18: yield the findings from the journal lines of all edits and the exit times of the members."""
    by_key = defaultdict(list)
    for line in lines:
        by_key[line["key"]].append(line)
        if line["what"] == "finding":
            yield line["finding"]
        elif line.get("error") not in (None, "abandoned", "QueueClosedError", "QueueInUseError"):
            yield f"{line['key']}: a call raised {line['error']}: {line['message']}"
    for key, own in by_key.items():
        yield from (f"{key}: {finding}" for finding in check_key(*_read(own, exits)))


def count_edits(lines):
    """Return what the edits have reached, and how often."""
    callers = {"running": "in the consumer", "standby": "in a standby", "idle": "under a temporary lock"}
    kinds = Counter(line["what"] for line in lines)
    counts = Counter(
        {"replacing calls": kinds["replace"], "attempts of notes": kinds["start"], AFTER_THE_DEAD: 0}
    )
    for line in lines:
        if line["what"] == "followed":
            counts[AFTER_THE_DEAD] += 1
            counts[f"of them {callers.get(line['state'], line['state'])} after a {line['verb']}"] += 1
    return counts


def _read(lines, exits):
    """Return the arguments of `check_key` from the lines of one key, which are in order for each member."""
    answers = {line["text"]: line for line in lines if line["what"] in ("answer", "error")}
    edits, cancels, attempts, running = [], [], [], {}
    for line in lines:
        answer = answers.get(line.get("text"), {})
        # After an error, the request or the write may still be on its way.
        over = answer["time"] if answer.get("what") == "answer" else exits.get(line["member"], inf)
        if line["what"] == "replace":
            edits.append(Edit(line["text"], line["time"], over, answer.get("task")))
        elif line["what"] == "cancel":
            cancels.append(Cancel(line["task"], over))
        elif line["what"] == "start":
            running[line["member"], line["text"]] = len(attempts)
            attempts.append(Attempt(line["task"], line["text"], line["token"], line["time"], line["time"]))
        elif line["what"] == "end":
            place = running[line["member"], line["text"]]
            attempts[place] = attempts[place]._replace(ended=line["time"])
    return edits, cancels, attempts
