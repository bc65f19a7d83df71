"""Storages that get parents, keys or tolerated failures wrong."""

import attrs

from durable_queue import DependencyFailurePolicy, TaskStatus
from durable_queue import MemoryQueueStorage as Memory
from tests.contract.mutants import breaks, order


class Rewrites(Memory):
    """Stores what `rewritten` makes of a record and the one that it replaces."""

    def _replace(self, task_id, new):
        super()._replace(task_id, new and self.rewritten(new, self._tasks.get(task_id) or new))


@breaks("children")
class DropsKeys(Rewrites):
    def rewritten(self, new, old):
        return attrs.evolve(new, key=None)


@breaks("children")
class DropsTheReasonOfACancellation(Rewrites):
    def rewritten(self, new, old):
        return attrs.evolve(new, cancelled_with_parent=False)


@breaks("children")
class WaitsForTheEarlierDependenciesOfAParent(Memory):
    async def get_judgeable(self, ids):
        found = await super().get_judgeable(ids)
        active = {task.id for task in self._tasks.values() if not task.status.is_terminal}
        return [task for task in found if not task.children or active.isdisjoint(task.own_dependencies)]


@breaks("children")
class SkipsEqualUpdates(Rewrites):
    def rewritten(self, new, old):
        return old if new == old else new


@breaks("children")
class KeepsChildrenForEver(Rewrites):
    def rewritten(self, new, old):
        return attrs.evolve(new, children=new.children or old.children)


@breaks("children")
class StoresTheDecodedResult(Rewrites):
    def rewritten(self, new, old):
        return attrs.evolve(new, result=new.result)


@breaks("children")
class NeverRemovesAResult(Rewrites):
    def rewritten(self, new, old):
        return attrs.evolve(new, result=new.result_text or old.result_text)


@breaks("walk")
class DropsToleratedFailures(Rewrites):
    def rewritten(self, new, old):
        return attrs.evolve(new, tolerated=frozenset())


@breaks("children")
class IndexesNoChildren(Memory):
    async def get_dependent_ids(self, ids):
        found = [self._tasks[name] for name in await super().get_dependent_ids(ids)]
        return [task.id for task in found if not (task.children and task.children.ids.issuperset(ids))]


@breaks("children")
class JudgesOnlyByNeededDependencies(Memory):
    async def get_judgeable(self, ids):
        return [task for task in await super().get_judgeable(ids) if not all(map(task.tolerates, ids))]


@breaks("children")
class AsksThePolicyOfAParent(Memory):
    async def get_blocked_by(self, ids):
        found = await super().get_blocked_by(ids)
        return [task for task in found if task.on_dependency_failure is not DependencyFailurePolicy.RUN]


@breaks("walk")
class AsksThePolicyOfAParentInAWalk(AsksThePolicyOfAParent):
    pass


@breaks("children")
class IndexesToleranceWithTheEdges(Memory):
    def __init__(self):
        super().__init__()
        self._indexed = {}

    def _index(self, task, *, add, links):
        super()._index(task, add=add, links=links)
        if add and links:
            self._indexed[task.id] = task

    async def get_blocked_by(self, ids):
        found = await self.get_waiting_dependents_of(ids)
        return [task for task in found if not all(map(self._indexed[task.id].tolerates, ids))]


@breaks("dependents")
class IsBlockedOnlyByStoredFailures(Memory):
    async def get_blocked_by(self, ids):
        failed = await self.get_by_status(TaskStatus.FAILED)
        return await super().get_blocked_by([task.id for task in failed if task.id in ids])


@breaks("dependents")
class IsBlockedOnceForEachId(Memory):
    async def get_blocked_by(self, ids):
        return sorted([task for name in ids for task in await Memory.get_blocked_by(self, [name])], key=order)
