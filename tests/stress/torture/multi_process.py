"""Kill, stop and restart three processes on one file, while all enqueue, replace, move, cancel, retry, hold and wait.

Triggers record each committed change of a task, independently of the queue. That record is compared with the journals
of the callers. The seed repeats the disturbances, but not the timing.
"""

import argparse
import asyncio
import json
import os
import random
import shutil
import signal
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import closing
from pathlib import Path

from durable_queue_sqlite import SqliteQueueStorage
from tests.stress.torture import journal
from tests.stress.torture.multi_process_contests import check_contests
from tests.stress.torture.multi_process_edits import AFTER_THE_DEAD, check_edits, count_edits
from tests.stress.torture.multi_process_member import CALLERS, CANCEL, HAVE_EFFECTS, SCRIPTS
from tests.stress.torture.multi_process_trees import check_trees
from tests.stress.torture.outbox import check_outbox

TAKE_OVER = 2.0
"""The most seconds from the death of a consumer until a standby runs."""

PATIENCE = 60
"""After how many seconds a wait counts as endless."""

# Statuses: below 4 active, 4 completed, 5 failed, 6 cancelled.
AUDIT = """
CREATE TABLE effects (task_id TEXT);
CREATE TABLE changes (label TEXT, verb TEXT);
CREATE INDEX changes_of_label ON changes (label);
CREATE TRIGGER audit_insert AFTER INSERT ON tasks BEGIN
    INSERT INTO changes VALUES (new.group_name, 'enqueue');
END;
CREATE TRIGGER audit_delete AFTER DELETE ON tasks BEGIN
    INSERT INTO changes VALUES (old.group_name, 'delete');
END;
CREATE TRIGGER audit_update AFTER UPDATE ON tasks BEGIN
    INSERT INTO changes SELECT new.group_name, 'hold' WHERE new.held > old.held;
    INSERT INTO changes SELECT new.group_name, 'release' WHERE new.held < old.held;
    INSERT INTO changes SELECT new.group_name, 'cancel' WHERE new.status = 6 AND old.status != 6;
    INSERT INTO changes SELECT new.group_name, 'retry' WHERE new.status < 4 AND old.status >= 4;
    INSERT INTO changes SELECT new.group_name, 'priority' WHERE new.rank != old.rank;
    INSERT INTO changes SELECT new.group_name, 'move'
    WHERE new.type = 'job' AND new.status = 0 AND old.status = 0 AND new.next_attempt_at IS NOT old.next_attempt_at;
END;
"""
RUNNABLE = """
SELECT id FROM tasks
WHERE status IN (2, 3) OR status = 0 AND NOT held AND next_attempt_at IS NULL
OR status < 4 AND type IN ('note', 'send', 'split')
"""
UNTAKEN = """
SELECT id FROM consumer_requests WHERE state = 0
AND (instr(body, :key) OR instr(body, (SELECT id FROM tasks WHERE deduplication_key = :key)))
ORDER BY "row"
"""


class StuckError(Exception):
    """The run cannot continue."""


class Process:
    """A running `multi_process_member`."""

    def __init__(self, folder, name, seed):
        self.name = name
        self.path = folder / name
        self.expected_status = None
        with self.path.with_suffix(".log").open("w") as log:
            command = [
                sys.executable,
                "-m",
                "tests.stress.torture.multi_process_member",
                folder,
                name,
                str(seed),
            ]
            self.child = subprocess.Popen(command, cwd=Path(__file__).parents[3], stderr=log)

    def lines(self, kind):
        return journal.read(self.path.with_suffix(".journal"), kind)

    def order(self, *orders):
        """Have it call methods of its `Editor`; return a function that tells whether it has finished."""
        before = self.lines("obeyed")
        self.path.with_suffix(".orders").write_text(json.dumps(orders))
        self.child.send_signal(signal.SIGHUP)
        return lambda: self.lines("obeyed") != before

    @property
    def state(self):
        return next((line["state"] for line in reversed(self.lines("state"))), None)


class MultiProcessLoad:
    """Runs the processes in a folder.

    Attributes:
        take_overs: the seconds from each kill of a consumer until a standby ran.
        counts: what happened, and how often.
    """

    def __init__(self, folder, seed):
        self.take_overs = []
        self.counts = Counter()
        self._folder, self._seed = folder, seed
        self._chance = random.Random(seed)
        self._processes = []
        self._exits = {}

    def run(self, seconds):
        """Return the findings of a run; it lasts longer if necessary to make each disturbance once."""
        asyncio.run(self._make_file())
        findings = []
        try:
            self._disturb(time.monotonic() + seconds)
            self._finish()
        except StuckError as error:
            findings.append(str(error))
        finally:
            for process in self._processes:
                process.child.kill()
                process.child.wait()
        return [*findings, *self._check(), *self._check_order()]

    async def _make_file(self):
        async with SqliteQueueStorage(self._folder / "queue.db"):
            pass
        with closing(sqlite3.connect(self._folder / "queue.db")) as database:
            database.executescript(AUDIT)

    def _select(self, query, **parameters):
        with closing(sqlite3.connect(self._folder / "queue.db", timeout=PATIENCE)) as database:
            return database.execute(query, parameters).fetchall()

    def _until(self, what, condition):
        deadline = time.monotonic() + PATIENCE
        while True:
            found = condition()
            for process in self._processes:
                if (status := process.child.poll()) not in (None, process.expected_status):
                    log = process.path.with_suffix(".log").read_text()
                    raise StuckError(f"{process.name} exited with {status}:\n{log[-3000:]}")
            if found:
                return found
            if time.monotonic() > deadline:
                raise StuckError(f"waited {PATIENCE} s for {what}")
            time.sleep(0.03)

    def _consumer(self):
        def find():
            running = [process for process in self._processes if process.state == "running"]
            return running[0] if len(running) == 1 else None

        return self._until("exactly one consumer", find)

    def _fill(self):
        while len(self._processes) < 3:
            self.counts["processes"] += 1
            self._processes.append(Process(self._folder, f"p{self.counts['processes']}", self._seed))
        self._until("the starts", lambda: all(process.state for process in self._processes))

    def _disturb(self, deadline):
        disturbances = [
            *[self._kill_consumer] * 2,
            self._delete_lock,
            *[lambda: self._end(signal.SIGUSR2, self._consumer())] * 3,
            lambda: self._end(signal.SIGTERM, self._consumer()),
            lambda: self._end(signal.SIGTERM, self._chance.choice(self._processes)),
            lambda: self._end(
                signal.SIGKILL, *self._chance.sample(self._processes, self._chance.randint(1, 3))
            ),
            lambda: self._stop_and_start(self._chance.choice([self._consumer(), *self._processes])),
            lambda: self._suspend(self._chance.choice([self._consumer(), *self._processes])),
            self._leave_requests_to_the_consumer,
            self._leave_requests_to_nobody,
        ]
        self._fill()
        while True:
            for disturb in self._chance.sample(disturbances, len(disturbances)):
                time.sleep(self._chance.uniform(0, 1))
                disturb()
                self._fill()
                self.counts["disturbances"] += 1
                if time.monotonic() > deadline and self.counts["disturbances"] >= len(disturbances):
                    return

    def _end(self, number, *processes):
        for process in processes:
            process.expected_status = 0 if number == signal.SIGTERM else -signal.SIGKILL
            process.child.send_signal(number)
        self._until(
            f"the exit of {[process.name for process in processes]} after {number.name}",
            lambda: all(process.child.poll() is not None for process in processes),
        )
        for process in processes:
            self._processes.remove(process)
            self._exits[process.name] = time.monotonic()
            process.path.with_suffix(".ended").touch()

    def _kill_consumer(self):
        consumer = self._consumer()
        killed_at = time.monotonic()
        self._end(signal.SIGKILL, consumer)
        # Measured before the replacement starts, which would otherwise hide a standby that never takes over.
        self.take_overs.append(self._consumer().lines("state")[-1]["time"] - killed_at)

    def _delete_lock(self):
        consumer, lock = self._consumer(), self._folder / "queue.db.lock"
        # Suspended, so that the others come first.
        consumer.child.send_signal(signal.SIGSTOP)
        os.waitpid(consumer.child.pid, os.WUNTRACED)
        lock.unlink()
        time.sleep(1)
        if lock.exists():
            raise StuckError("another process took the claim of a live consumer whose lock file was deleted")
        consumer.child.send_signal(signal.SIGCONT)
        self._until("a new lock file", lock.exists)

    def _stop_and_start(self, process):
        before = process.lines("restarted")
        process.child.send_signal(signal.SIGUSR1)
        self._until(f"stop and start in {process.name}", lambda: process.lines("restarted") != before)

    def _suspend(self, process):
        process.child.send_signal(signal.SIGSTOP)
        time.sleep(self._chance.uniform(0.1, 2))
        process.child.send_signal(signal.SIGCONT)

    def _leave_requests_to_the_consumer(self):
        """Have the consumer and a standby replace tasks for which a dead process has left requests."""
        consumer, other, left = self._leave_requests(4, stop_other=False)
        other_is_done = other.order(*left[:2])
        self._until("the later requests", lambda: all(len(self._untaken(one[1])) > 1 for one in left[:2]))
        consumer_is_done = consumer.order(*left[2:])
        consumer.child.send_signal(signal.SIGCONT)
        self._until("the later calls", lambda: other_is_done() and consumer_is_done())

    def _leave_requests_to_nobody(self):
        """Do the same with a stopped queue, after the consumer has died too."""
        consumer, other, left = self._leave_requests(2, stop_other=True)
        # Otherwise one of its other callers would carry out the requests at once.
        self._freeze(other)
        self._end(signal.SIGKILL, consumer)
        is_done = other.order(*left)
        other.child.send_signal(signal.SIGCONT)
        self._until("the later calls", is_done)
        self._until(f"the start of {other.name}", other.order(["start"]))

    def _leave_requests(self, number, *, stop_other):
        """Suspend the consumer, and kill a standby once it has posted replaces and cancels, each for a new key.

        Returns:
            The consumer, the third process, and for each request the order to follow it with a replacing call.
        """
        consumer = self._consumer()
        victim, other = (process for process in self._processes if process is not consumer)
        verbs = {f"left-by-{victim.name}-{one}": ("replace", "cancel")[one % 2] for one in range(number)}
        self._until("the first calls", victim.order(*(["replace", key] for key in verbs)))
        if stop_other:
            self._until(f"the stop of {other.name}", other.order(["stop"]))
        self._freeze(consumer)
        victim.order(*([verb, key] for key, verb in verbs.items()))
        self._until("the requests", lambda: all(map(self._untaken, verbs)))
        self._end(signal.SIGKILL, victim)
        return consumer, other, [["follow", key, self._untaken(key)[0], verb] for key, verb in verbs.items()]

    def _untaken(self, key):
        return [request_id for (request_id,) in self._select(UNTAKEN, key=key)]

    def _freeze(self, process):
        """Suspend a process at a moment at which it keeps no other process from reading or writing."""
        self._until(f"a moment at which {process.name} holds no lock", lambda: self._try_to_freeze(process))

    def _try_to_freeze(self, process):
        with closing(sqlite3.connect(self._folder / "queue.db", timeout=PATIENCE)) as database:
            database.execute("BEGIN IMMEDIATE")
            process.child.send_signal(signal.SIGSTOP)
            os.waitpid(process.child.pid, os.WUNTRACED)
        # A connection that closes asks whether it is the last one. In SQLite 3.40 it holds the PENDING lock for that
        # moment, which needs no write lock, and keeps every new connection out.
        try:
            with closing(sqlite3.connect(self._folder / "queue.db", timeout=1)) as database:
                database.execute("SELECT 1 FROM tasks LIMIT 1")
        except sqlite3.OperationalError:
            process.child.send_signal(signal.SIGCONT)
            return False
        return True

    def _finish(self):
        (self._folder / "finish").touch()
        self._until(
            "the answers to all calls",
            lambda: all(len(process.lines("finished")) == CALLERS for process in self._processes),
        )
        for process in self._processes:
            process.path.with_suffix(".ended").touch()
        self._until("the end of all tasks that can run", lambda: not self._select(RUNNABLE))
        self._end(signal.SIGTERM, *self._processes)

    def _check_order(self):
        lines = [line for file in self._folder.glob("*.journal") for line in journal.read(file, "order")]
        self.counts["arrivals in order"] = sum(line["what"] == "arrival" for line in lines)
        return check_outbox(lines, is_finished=True)

    def _check(self):
        if (integrity := self._select("PRAGMA integrity_check")) != [("ok",)]:
            yield f"the file is damaged: {integrity}"
        histories, changes, contests, trees, edits = defaultdict(list), defaultdict(list), [], [], []
        for file in sorted(self._folder.glob("*.journal")):
            for line in journal.read(file):
                if line["kind"] == "contest":
                    contests.append(line)
                    self.counts["contested calls"] += "seen" in line
                elif line["kind"] == "tree":
                    trees.append(line)
                    self.counts["shared results"] += "result" in line
                elif line["kind"] == "edit":
                    edits.append(line)
                elif "label" in line:
                    histories[line["label"]].append(line)
                    self.counts[line.get("error", f"{line['kind']}s")] += 1
                    self.counts["calls in a standby"] += line.get("state") == "standby"
        for label, verb in self._select("SELECT label, verb FROM changes ORDER BY rowid"):
            changes[label].append(verb)
        yield from check_contests(contests, changes)
        yield from check_trees(trees, changes)
        yield from check_edits(edits, self._exits)
        self.counts.update(count_edits(edits))
        if not self.counts[AFTER_THE_DEAD]:
            yield f"there were no {AFTER_THE_DEAD}"
        for (task_id,) in self._select(
            "SELECT id FROM tasks WHERE type NOT IN ('job', 'note', 'send', 'split') AND status != 4"
        ):
            yield f"the task {task_id} of a tree has not completed"
        effects = Counter(task_id for (task_id,) in self._select("SELECT task_id FROM effects"))
        tasks = {label: rest for label, *rest in self._select("SELECT group_name, id, status FROM tasks")}
        self.counts.update(tasks=len(tasks), effects=effects.total())
        for label, lines in histories.items():
            script = lines[0]["script"]
            if finding := check_calls(script, lines, changes[label]):
                yield f"{label} ({script}): {finding}"
            if label in tasks:
                task_id, status = tasks[label]
                if effects[task_id] != (script in HAVE_EFFECTS and status == 4):
                    yield f"{label} ({script}): {effects[task_id]} effects with status {status}"
                if status == 5 and script != "failing":
                    yield f"{label} ({script}): the task failed"
            elif changes[label]:
                yield f"{label} ({script}): the task is lost"


def check_calls(script, lines, changes):
    """Return the first contradiction between a task's script, journal lines and recorded changes, or None."""
    calls = iter(SCRIPTS[script])
    expected, allowed = [], [[]]
    for line in lines:
        if line["kind"] == "call":
            call = next(calls)
            before, expected = expected, expected + [call.change] * bool(call.change)
            # Without an answer the call may or may not have taken effect.
            allowed = [*allowed, expected]
        elif line["kind"] == "answer":
            allowed = [before, expected] if script == "endless" and call is CANCEL else [expected]
            if line["answer"] != call.answer:
                return f"{call.verb} answered {line['answer']!r} instead of {call.answer!r} after {before}"
            if line["changes"] not in allowed:
                return f"{call.verb} was answered with the changes {line['changes']} instead of {expected}"
        elif line["error"] == "QueueInUseError":
            allowed = allowed[:-1]
        elif line["error"] not in ("QueueClosedError", "abandoned") and (call.verb, line["error"]) != (
            "wait",
            "QueueStateError",
        ):
            return f"{call.verb} raised {line['error']}: {line['text']}"
    return None if changes in allowed else f"the final changes are {changes} instead of {allowed[-1]}"


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.stress.torture.multi_process", description=__doc__)
    parser.add_argument("--seconds", type=float, default=300, help="how long; 300 by default")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the random choices")
    parser.add_argument("--folder", type=Path, help="where the files go; those of a failed run stay there")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="multi-process-", dir=arguments.folder)).resolve()
    print(f"The same draws again: --seed {arguments.seed}", flush=True)
    load = MultiProcessLoad(folder, arguments.seed)
    findings = load.run(arguments.seconds)
    times = load.take_overs
    findings += [
        f"a take-over took {took:.2f} s, more than {TAKE_OVER} s" for took in times if took > TAKE_OVER
    ]
    summary = ", ".join(f"{number:,} {what}" for what, number in load.counts.items())
    if times:
        summary += (
            f"; {len(times)} take-overs: median {statistics.median(times):.2f} s, longest {max(times):.2f} s"
        )
    print(*findings[:20], summary, sep="\n")
    if findings:
        print(f"FAILED with {len(findings)} findings; the files are in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
