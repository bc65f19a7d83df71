"""A story is a billing script with a row of runs that lose answers or are stopped, and edits between them."""

import json
import os
from random import Random

from durable_queue import BlockingQueue, TaskStatus
from durable_queue.encryption import Keys, new_key
from durable_queue_sqlite import SqliteQueueStorage
from tests.generated.cached_programs import probe
from tests.generated.cached_programs.billing import laws
from tests.generated.cached_programs.billing.outside import LEDGER, read_ledger
from tests.generated.cached_programs.billing.scripts import ROOT, Script
from tests.generated.cached_programs.differences import expect, require
from tests.generated.cached_programs.history import REFUSED
from tests.generated.cached_programs.launching import run_script
from tests.generated.cached_programs.output import Output

_STOPS = ["kill", "Ctrl+C"] if os.name == "posix" else ["kill"]


class BillingStory:
    """One script and its runs.

    Attributes:
        told: the edits, the runs and their ledgers, for a report.
    """

    def __init__(self, seed, folder, counts, mix):
        self._chance = chance = Random(f"billing {seed}")
        self._folder, self._counts, self._mix = folder, counts, mix
        self._script = Script(chance, has_pool=chance.random() < mix.pools)
        self._encryption = [new_key()] if chance.random() < 0.2 else []
        self._sent, self._keys = laws.Sent(counts), laws.Keys(counts)
        self.told = []
        self._series, self._ending, self._month = laws.Series(counts), "returned", None

    def files(self):
        return {"bill.py": self._script.text()}

    def play(self):
        chance = self._chance
        for number in range(self._mix.runs):
            was_refused = self._ending == REFUSED
            fresh = chance.random() < (0.2 if was_refused else 0.08)
            accepts = not fresh and chance.random() < (0.7 if was_refused else 0.05)
            for _ in range(chance.choice([0, 1, 1, 2]) if number else 0):
                self.told.append(self._script.edit(is_new_series=fresh or self._ending == "returned"))
            orders = self._draw_orders(may_go_wrong=number < self._mix.runs - 1)
            self._run(orders | {"fresh": fresh, "accept_changes": accepts})

    def _run(self, orders):
        is_new_series = orders["fresh"] or self._ending == "returned"
        self.told.append(f"run: {orders}")
        ending, result, ledger, stderr = self._launch(orders)
        tasks = self._stored_tasks()
        completed = {one.id for one in tasks if one.status is TaskStatus.COMPLETED}

        if not (is_new_series or orders["accept_changes"] or self._script.month == self._month):
            self._series.check_another_run(is_refused=ending == REFUSED)
            if ending == REFUSED:
                expect("the calls of a refused run", ledger, [])
                self._counts["refusals of another run"] += 1
                self._ending = ending
                return
            is_new_series = True
        self._month = self._script.month
        if is_new_series:
            self._series = laws.Series(self._counts)
            self._keys.begin_series()
        if orders["accept_changes"]:
            self._series.accept_changes()
        of_root = [one.event for one in ledger if one.function == ROOT]
        expect("the calls of the root", of_root.count("began"), 1)
        plan = self._script.plan() if "returned" in of_root else []
        if ending in _STOPS:
            self._keys.allow_unseen_starts(plan)
        self._sent.check(ledger, completed)
        self._keys.check(ledger, self._series.settled.values())
        self._series.check(plan, ledger, is_refused=ending == REFUSED)
        self._series.check_dropped(plan, Output(stderr, has_fault=True).dropped)
        self._series.add(ledger, completed, self._script.with_steps)
        self._check_ending(ending, result, ledger, completed)
        has_failure = any(one.event == "failure" for one in ledger)
        if ending == "returned" and not has_failure:
            laws.check_returned(plan, result, self._series.settled, self._sent.receipts)

        self._counts.update({"runs": 1, "later starts": not is_new_series})
        self._counts["fresh runs after unfinished ones"] += orders["fresh"] and self._ending != "returned"
        self._counts["accepted changes"] += orders["accept_changes"] and self._ending == REFUSED
        self._counts["hits"] += sum(one.skipped and one.type == "send" for one in tasks)
        self._counts["returns with lost answers"] += ending == "returned" and has_failure
        self._counts[{"returned": "returns", REFUSED: "refusals"}.get(ending, f"endings by {ending}")] += 1
        self._ending = ending

    def _check_ending(self, ending, result, ledger, completed):
        events = {one.event for one in ledger}
        failed = {one.function for one in ledger if one.event == "failure"}
        is_fatal = ROOT in failed or (failed and not self._script.is_tolerant)
        # `Series` has judged a refusal.
        unstopped = REFUSED if ending == REFUSED else "failure" if is_fatal else "returned"
        expected = next((one for one in _STOPS if one in events), unstopped)
        require(ending == expected, "the ending", f"{ending} instead of {expected}: {result}")
        if ending != "kill":
            returned = {one.task_id for one in ledger if one.event == "returned" and one.by}
            expect("a call of cache_by has returned and not completed", returned - completed, set())

    def _draw_orders(self, *, may_go_wrong):
        chance = self._chance
        orders = {"seed": chance.randrange(10**6), "slots": chance.choice([1, 3]), "losses": {}, "stop": None}
        if may_go_wrong and chance.random() < 0.8:
            orders["losses"] = {
                "charge": chance.choice([1, 0.5, 0.5]),
                "settle": chance.choice([1, 1, 0.5]),
                "send": chance.choice([0, 0.5]),
                "price": chance.choice([0, 0, 0.5]),
                ROOT: chance.choice([0] * 7 + [1]),
            }
        # Only a run that is stopped needs a real process, so these stories can afford more of them.
        if may_go_wrong and chance.random() < 4 * self._mix.processes:
            orders["stop"] = {
                "kind": chance.choice(_STOPS),
                "after": chance.randrange(5),
                "spares": self._script.pooled,
            }
        return orders

    def _launch(self, orders):
        script = self._folder / "bill.py"
        script.write_text(self._script.text())
        (self._folder / LEDGER).write_text("")
        environment = {probe.ORDERS: json.dumps(orders | {"keys": self._encryption})}
        is_process = bool(orders["stop"] or self._script.pooled)
        (ending, result), stderr = run_script(script, environment, is_process=is_process)
        ledger = read_ledger(self._folder)
        self.told += [f"    {one.event} {one.function} {one.who} {one.values} {one.key}" for one in ledger]
        self.told += [f"    {line}" for line in (*stderr.splitlines(), ending)]
        return ending, result, ledger, stderr

    def _stored_tasks(self):
        encryption = Keys(self._encryption) if self._encryption else None
        queue = BlockingQueue(SqliteQueueStorage(self._folder / probe.STORAGE), encryption=encryption)
        try:
            return queue.get_tasks()
        finally:
            queue.close()
