"""Adds the tasks of the last start to the history of its run."""

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator
from collections.abc import Set as AbstractSet
from operator import attrgetter

from durable_queue._cache.by_value import add_entry
from durable_queue._core.model.retry import RetryPolicy
from durable_queue._core.model.tasks import StoredTask, TaskStatus, effect_key
from durable_queue._core.model.templates import output_ids
from durable_queue._core.rules.transaction import Transaction
from durable_queue._core.rules.transitions import changed, unparked, was_claimed
from durable_queue._core.storage.capabilities import CacheEntry
from durable_queue._core.storage.ordering import dependencies_first
from durable_queue._core.util.json_text import JsonText
from durable_queue._script.history.identity import name_by_value
from durable_queue._script.history.outline import Outline
from durable_queue._script.history.resuming import as_new
from durable_queue._script.history.stored import EarlierCall, History
from durable_queue._script.marks import LIST
from durable_queue._script.record import Record, own_entry_in, policies_of, steps_of, without_own_entry
from durable_queue._script.stored_run import StoredRun, has_finished, has_own_failure


def is_protected(call: EarlierCall, run: StoredRun) -> bool:
    """Whether a call has had an effect, or may have had one that must not happen twice."""
    return call.has_finished or bool(call.steps) or run.needs_manual_retry(call.task)


def count_effects(run: StoredRun, done_before: Container[str]) -> tuple[Counter[str], Counter[str]]:
    """Return by function how many calls a start has finished itself, and how many it has left."""
    own = [task for task in run.tasks.values() if task is not run.root and task.id not in done_before]
    finished = Counter(task.type for task in own if has_finished(task))
    return finished, Counter(task.type for task in own) - finished


class Collector:
    """The tasks of the last start of an unfinished run.

    Args:
        run: has them, and reads them with the functions as they are declared now.
        record: says how the functions were declared then.
        history: that of the starts before it.
    """

    def __init__(self, run: StoredRun, record: Record, history: History) -> None:
        self._run, self._record, self._history = run, record, history
        self._own = {task.id: own_entry_in(task) for task in run.tasks.values()}
        self._spawned = {id_: own["spawned"] for id_, own in self._own.items() if "spawned" in own}
        numbers = {id_: own["call"] for id_, own in self._own.items() if "call" in own}
        self._resumed = {id_: history.calls[n] for id_, n in numbers.items() if n < len(history.calls)}
        self._keeps_all = False
        if record.is_of_0_9_0 and run.root and (run.spawned or run.root.status is TaskStatus.COMPLETED):
            # That release has stored neither who has spawned a task, nor the steps of a root that has completed.
            # So no finished function can be called anew.
            self._keeps_all, self._spawned = True, _guess_spawners(run)
        self._settled = {task.id for task in run.tasks.values() if self._is_settled(task)}
        self._spawned_by_settled = {id_ for one in self._settled for id_ in self._spawned.get(one, ())}
        self._last_turn = max((call.turn for call in history.calls), default=0)
        self._outline = Outline()
        self._equal: defaultdict[str, list[StoredTask]] = defaultdict(list)
        self._places_of_shape: defaultdict[str, set[str]] = defaultdict(set)

    @property
    def has_lost_tasks(self) -> bool:
        """Whether somebody has deleted tasks that may have had an effect."""
        run, uncached = self._run, self._record.uncached
        if len(self._resumed) < sum("call" in own for own in self._own.values()):
            return True
        if run.root is None:
            return any(task.status is not TaskStatus.COMPLETED for task in run.tops)
        may_have_effects = uncached is None or bool(uncached - {run.root.type, LIST})
        return may_have_effects and not all(
            self._made_by(task) <= run.tasks.keys() for task in run.tasks.values()
        )

    def _made_by(self, task: StoredTask) -> set[str]:
        return {*task.output_ids, *self._spawned.get(task.id, ())}

    async def collect(self, tx: Transaction) -> History:
        """Return the history with these tasks. The transaction gets the entries of `cache_by` that the cache lacks."""
        run, history = self._run, self._history
        self._draw_outline()
        replaced = set(self._resumed.values())
        unasked = [call for call in history.calls if call not in replaced]
        calls = self._leave_to_cache([*unasked, *self._kept_keys(tx), *await self._calls(tx)], tx)
        self._renew_policies(calls)
        # A start that has missed a call may have been refused. Its new calls then have to stay new.
        has_missed = any(is_protected(call, run) and not call.is_accepted for call in unasked)
        done_before = {id_ for id_, call in self._resumed.items() if call.has_finished}
        finished, unfinished = count_effects(run, done_before)
        owed = history.owed - finished
        return History(
            calls,
            self._shapes({call.task.type for call in calls}, has_missed=has_missed),
            inherited=sorted({*history.inherited, *(run.root.metadata if run.root else ())}),
            owed=owed if has_missed else owed | unfinished,
        )

    # Which tasks become earlier calls

    async def _calls(self, tx: Transaction) -> list[EarlierCall]:
        held_failures, calls = self._held_failures(), []
        # The tasks below a parent that gives only its result are not asked for again.
        closed = set[str | None]()
        for task in self._run.tasks.values():
            if task.type == LIST or not was_claimed(task):
                continue
            is_settled = task.id in held_failures or task.id in self._settled
            if call := await self._call_of(task, tx, is_settled=is_settled):
                call.is_accepted = task.parent_id in closed
                self._add_position(call)
                calls.append(call)
            if task.parent_id in closed or (call and is_settled and task.children and not call.task.children):
                closed.add(task.id)
        return calls

    def _draw_outline(self) -> None:
        tasks = self._run.tasks
        edges = {task.id: list(_inputs(task) & tasks.keys()) for task in tasks.values()}
        self._outline.add([self._as_asked(tasks[id_]) for id_ in dependencies_first(edges)], self._spawned)
        for id_, shape in self._outline.shapes.items():
            self._equal[shape].append(tasks[id_])
            self._places_of_shape[shape].add(self._outline.places[id_])

    def _add_position(self, call: EarlierCall) -> None:
        """Note how a call stands among the others. A call that has been resumed keeps what was known of it."""
        task_id, resumed = call.task.id, self._resumed.get(call.task.id)
        call.place = self._outline.places.get(task_id, "")
        places = self._places_of_shape[self._outline.shapes.get(task_id, "")]
        call.has_twin = len(places) > 1 or (resumed is not None and resumed.has_twin)
        if ordered := [self._run.tasks[one.id].sequence for one in call.made if one.in_order]:
            call.turn = (resumed.turn if resumed else 0) or self._last_turn + min(ordered)

    def _is_settled(self, task: StoredTask) -> bool:
        """Whether the function of a task has returned, and is not safe to call again."""
        run, resumed = self._run, self._resumed.get(task.id)
        if not has_finished(task):
            return False
        if self._keeps_all or (resumed is not None and resumed.has_finished):
            return True
        has_made_calls = task.children is not None or task.id in self._spawned
        if run.must_not_run_twice(task) and (has_made_calls or task is run.root):
            return True
        if task is run.root:
            return False
        if not run.is_cached(task) or self._record.uncached is None or task.type in self._record.uncached:
            return True
        # A spawn is an effect. A child with a deduplication key counts as one, because it depends on the moment.
        children = filter(None, map(run.tasks.get, task.children.ids if task.children else ()))
        if task.id in self._spawned or any(child.deduplication_key for child in children):
            return True
        return run.has_cache_by(task) and (has_made_calls or "has_no_entry" in self._own[task.id])

    def _held_failures(self) -> set[str]:
        """Return the ids of the failed tasks whose retry would come too late.

        A settled call has taken the default for such a task, or has come after it in the order of a group.
        """
        tasks = self._run.tasks
        inputs = [id_ for settled in self._settled for id_ in _inputs(tasks[settled])]
        found = {task.id for task in self._below(inputs, attrgetter("output_ids"))}
        passed_groups = set[str | None]()
        for task in reversed(tasks.values()):
            if task.in_order and task.status is TaskStatus.COMPLETED:
                passed_groups.add(task.group)
            elif task.in_order and task.group in passed_groups:
                found.add(task.id)
        found.update(id_ for id_, call in self._resumed.items() if call.is_settled and not call.has_finished)
        return {
            id_ for id_ in found if id_ in tasks and has_own_failure(tasks[id_]) and not tasks[id_].children
        }

    async def _call_of(self, task: StoredTask, tx: Transaction, *, is_settled: bool) -> EarlierCall | None:
        """Return what a task that has begun leaves to later starts; None if that is nothing."""
        run, steps = self._run, self._own[task.id].get("steps", {})
        if not is_settled and task.status is not TaskStatus.COMPLETED:
            steps = await steps_of(task, tx)
        is_open_effect = not has_finished(task) and task is not run.root and run.may_have_effects(task.type)
        is_needed = is_settled or steps or is_open_effect or run.needs_manual_retry(task)
        if not (is_needed and self._made_by(task) <= run.tasks.keys()):
            return None
        # A function that has returned and is called anew makes its calls again.
        keeps_made = is_settled or not has_finished(task)
        spawned = self._spawned.get(task.id, []) if keeps_made else []
        earlier = self._as_it_returned(self._as_asked(unparked(task)))
        children = earlier.children.ids if earlier.children and keeps_made else ()
        return EarlierCall(
            task=without_own_entry(earlier),
            key=effect_key(task),
            inputs=run.results_for(task),
            is_settled=is_settled,
            steps={} if is_settled else steps,
            made=[as_new(self._as_asked(one)) for one in self._below([*spawned, *children], _inputs)],
            spawned=spawned,
            is_of_0_9_0=self._record.is_of_0_9_0,
        )

    def _as_it_returned(self, task: StoredTask) -> StoredTask:
        """Return a completed parent with its template, so that its cached children can be judged again."""
        if task.children is None or task.status is not TaskStatus.COMPLETED:
            return task
        if "template" not in self._own[task.id]:
            # An earlier release has stored it, or its function was cached. So it can give only its result.
            return changed(task, children=None)
        text, facts = self._own[task.id]["template"]
        return changed(task, status=TaskStatus.WAITING, result_text=JsonText(text), result_facts=facts)

    def _below(self, ids: Iterable[str], edges: Callable[[StoredTask], AbstractSet[str]]) -> list[StoredTask]:
        """Return some tasks, and those that their edges lead to at any depth. The oldest come first."""
        found, left = dict[str, StoredTask](), list(ids)
        while left:
            if (id_ := left.pop()) not in found and id_ in self._run.tasks:
                found[id_] = task = self._run.tasks[id_]
                left += edges(task)
        return sorted(found.values(), key=attrgetter("sequence"))

    def _as_asked(self, task: StoredTask) -> StoredTask:
        """Return a task with the keys under which a later start asks for it."""
        is_made_again = task.parent_id in self._settled or task.id in self._spawned_by_settled
        if task.deduplication_key is not None and is_made_again and has_finished(task):
            # It has freed its key. If it held that key again, it would stand for later calls that have to run.
            task = changed(task, deduplication_key=None, key=f"{task.id} {task.created_at.isoformat()}")
        is_kept = self._own[task.id].get("has_kept_key") or task.idempotency_key in self._record.kept_keys
        return changed(task, idempotency_key=None) if is_kept else task

    def _kept_keys(self, tx: Transaction) -> Iterator[EarlierCall]:
        """Yield the keys that a release up to 0.9.0 has kept for calls which it has not started again."""
        taken = {task.idempotency_key for task in self._run.tasks.values()}
        for key, (function, fingerprint) in self._record.kept_keys.items():
            if key not in taken:
                task = StoredTask(id=key, type=function, created_at=tx.now, started_at=tx.now)
                yield EarlierCall(task=task, key=key, fingerprint=fingerprint)

    # What the program declares now

    def _leave_to_cache(self, calls: Iterable[EarlierCall], tx: Transaction) -> list[EarlierCall]:
        """Give the completed calls their entries if their function has got `cache_by` since, and return the others."""
        others, entries = [], list[CacheEntry]()
        for call in calls:
            is_whole = call.task.status is TaskStatus.COMPLETED and not call.made
            if is_whole and (name := name_by_value(call.task, call.inputs, self._run.registry)):
                add_entry(tx, name, call.task)
                entries += tx.entries.pop(call.task.id)
            else:
                others.append(call)
        tx.put_entries(entries)
        return others

    def _renew_policies(self, calls: Iterable[EarlierCall]) -> None:
        """Give the stored children the retries that their functions declare now, unless they had their own."""
        then, now, default = self._record.policies, policies_of(self._run.registry), RetryPolicy.none()
        for call in calls:
            call.made = [
                changed(task, retry_policy=now.get(task.type, default))
                if task.retry_policy == then.get(task.type, default)
                else task
                for task in call.made
            ]

    def _shapes(self, functions: Container[str], *, has_missed: bool) -> dict[str, Counter[str]]:
        """Return `History.shapes`, given the functions of the earlier calls.

        Say that the start has asked for three calls with one shape, and one of them has completed. Two then count as
        stored. The third does not: if its inputs give other values next time, that is a new call.
        """
        found = defaultdict(
            Counter[str], {name: known.copy() for name, known in self._history.shapes.items()}
        )
        for shape, same in self._equal.items():
            if (function := same[0].type) not in functions and not self._run.may_have_effects(function):
                continue
            left = [task for task in same if task.id not in self._settled]
            begun = sum(map(was_claimed, left))
            most = max(found[function][shape], begun) if has_missed else len(left)
            found[function][shape] = min(len(left), most)
        return {function: +known for function, known in found.items() if known.total()}


def _guess_spawners(run: StoredRun) -> dict[str, list[str]]:
    """Give each spawned task to the parent that it depends on, as a clean-up does, or to the first finished task."""
    begun = [task.id for task in run.tasks.values() if was_claimed(task) and task.type != LIST]
    first = next((id_ for id_ in begun if has_finished(run.tasks[id_])), next(iter(begun), ""))
    spawned = set(run.spawned)
    parents, found = (
        {task.id for task in run.tasks.values() if task.children and task.id not in spawned},
        defaultdict(list),
    )
    for task in map(run.tasks.__getitem__, run.spawned):
        named = (id_ for id_ in task.own_dependencies if id_ in parents and id_ not in _inputs(task))
        found[next(named, first)].append(task.id)
    return dict(found)


def _inputs(task: StoredTask) -> set[str]:
    """Return the ids of the tasks whose outputs are among the arguments of a task."""
    return output_ids(task.payload_text) if task.depends_on else set()
