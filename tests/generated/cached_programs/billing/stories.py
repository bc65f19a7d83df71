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
from tests.generated.cached_programs.launching import run_script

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
        self._plan, self._since_root, self._last_month = [], [], None
        self._is_unfinished = self._must_go_on = self._may_go_on = False

    def files(self):
        return {"bill.py": self._script.text()}

    def play(self):
        chance = self._chance
        for number in range(self._mix.runs):
            fresh = chance.random() < 0.08
            for _ in range(chance.choice([0, 1, 1, 2]) if number else 0):
                may_go_on, is_new = self._may_go_on and not fresh, fresh or not self._is_unfinished
                self.told.append(self._script.edit(may_go_on=may_go_on, is_new_series=is_new))
            self._run(fresh=fresh, may_go_wrong=number < self._mix.runs - 1)

    def _run(self, *, fresh, may_go_wrong):
        is_new_series = fresh or not self._is_unfinished or self._script.month != self._last_month
        orders = self._draw_orders(may_go_wrong=may_go_wrong) | {"fresh": fresh}
        self.told.append(f"run{' with new keys' * is_new_series}: {orders}")
        ending, result, ledger = self._launch(orders)
        tasks = self._stored_tasks()
        completed = {one.id for one in tasks if one.status is TaskStatus.COMPLETED}

        if is_new_series:
            self._keys.begin_series()
        if is_root_called := any(one.function == ROOT for one in ledger):
            self._plan, self._since_root = self._script.plan(), []
            self._keys.begin()
        self._since_root += ledger
        if ending in _STOPS:
            self._keys.allow_unseen_starts(self._plan)
        self._sent.check(ledger, completed)
        self._keys.check(ledger)
        self._check_ending(ending, result, ledger, completed)
        if is_root_called:
            require(is_new_series or not self._must_go_on, "a completed uncached call is forgotten", "")
        else:
            require(self._may_go_on and not is_new_series, "the run does not begin anew", "")

        self._counts.update({"runs": 1, "continued runs": not is_root_called})
        self._counts["new beginnings"] += is_root_called and not is_new_series
        self._counts["fresh runs after unfinished ones"] += fresh and self._is_unfinished
        self._counts["hits"] += sum(one.skipped and one.type != "price" for one in tasks)
        self._counts["returns" if ending == "returned" else f"endings by {ending}"] += 1
        self._is_unfinished, self._last_month = ending != "returned", self._script.month
        self._foresee(tasks, completed)

    def _check_ending(self, ending, result, ledger, completed):
        events = {one.event for one in ledger}
        failed = {one.function for one in ledger if one.event == "failure"}
        is_fatal = ROOT in failed or (failed and not self._script.is_tolerant)
        expected = next((one for one in _STOPS if one in events), "failure" if is_fatal else "returned")
        require(ending == expected, "the ending", f"{ending} instead of {expected}: {result}")
        if ending != "kill":
            returned = {one.task_id for one in ledger if one.event == "returned" and one.by}
            expect("a call of cache_by has returned and not completed", returned - completed, set())
        has_tolerated = self._script.is_tolerant and any(one.event == "failure" for one in self._since_root)
        if ending == "returned" and not has_tolerated:
            laws.check_returned(self._plan, result, self._since_root, self._sent.receipts)
        self._counts["returns with lost answers"] += ending == "returned" and bool(failed)

    def _foresee(self, tasks, completed):
        """S30.3, S30.4: note whether the next run of the same call goes on."""
        uncached = {one.task_id for one in self._since_root if not one.by and one.function != "price"}
        # A step may be stored just before a kill, so that the ledger lacks it.
        with_steps = {one.task_id for one in self._since_root if one.event == "stepped"}
        if any(one.event == "kill" for one in self._since_root) and self._script.has_steps:
            with_steps |= {one.task_id for one in self._since_root if one.function in {"charge", "settle"}}
        has_only_charges = {one.type for one in tasks} == {ROOT, "charge"}
        self._must_go_on = self._is_unfinished and bool(uncached & completed)
        self._may_go_on = self._must_go_on or (
            self._is_unfinished and (has_only_charges or bool(with_steps - completed))
        )

    def _draw_orders(self, *, may_go_wrong):
        chance = self._chance
        orders = {"seed": chance.randrange(10**6), "slots": chance.choice([1, 3]), "losses": {}, "stop": None}
        if may_go_wrong and chance.random() < 0.8:
            # A run begins anew only while no uncached payment has completed.
            orders["losses"] = {
                "charge": chance.choice([1, 1, 1, 0.5]),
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
        return ending, result, ledger

    def _stored_tasks(self):
        encryption = Keys(self._encryption) if self._encryption else None
        queue = BlockingQueue(SqliteQueueStorage(self._folder / probe.STORAGE), encryption=encryption)
        try:
            return queue.get_tasks()
        finally:
            queue.close()
