"""`Capability.LIMIT_NOTES`: the notes by which rates and pauses outlast a restart (C22)."""

import pytest

from contract_tests._base import ContractBase, OpenStorage, in_status, make_task, needs
from durable_queue import Delete, TaskNotFoundError, TaskStatus, Update
from durable_queue.storage import Capability, KeysInUse, SetLimitNotes


class LimitNotesArea(ContractBase):
    @pytest.mark.asyncio
    async def test_notes_come_back(self, open_storage: OpenStorage) -> None:
        """C22.1: `get_limit_notes` returns every note as it was stored, however many one change has."""
        notes = {"key": "", "KEY": "null", "key ": '{"z": 1.0, "a": "\\\'%"}', "k" * 200: "1" * 10_000}
        notes |= {f"n{number}": "1" for number in range(min(self.max_changes, 20_000))}
        async with open_storage() as storage:
            needs(storage, Capability.LIMIT_NOTES)
            assert await storage.get_limit_notes() == {}
            await storage.apply([SetLimitNotes(notes)])
            assert await storage.get_limit_notes() == notes

            await storage.apply([SetLimitNotes(dict.fromkeys(notes))])
            assert await storage.get_limit_notes() == {}

    @pytest.mark.asyncio
    async def test_a_note_is_stored_before_close(self, open_storage: OpenStorage) -> None:
        """C22.1, C10.1: a note is in the store when `apply` returns."""
        async with open_storage() as storage:
            needs(storage, Capability.LIMIT_NOTES)
            await storage.acquire_consumer()
            await storage.apply([SetLimitNotes({"name": "1"})])
            async with self._as_after_a_crash(open_storage) as successor:
                assert await successor.get_limit_notes() == {"name": "1"}

    @pytest.mark.asyncio
    async def test_a_note_is_replaced_or_deleted_by_name(self, open_storage: OpenStorage) -> None:
        """C22.2: the last change of a name counts, other notes stay, and the list may be repeated."""
        changes = [
            SetLimitNotes({"replaced": "2", "deleted": "2", "back": None, "absent": None}),
            SetLimitNotes({"deleted": None, "back": "3"}),
        ]
        async with open_storage() as storage:
            needs(storage, Capability.LIMIT_NOTES)
            await storage.apply([SetLimitNotes(dict.fromkeys(["kept", "replaced", "deleted", "back"], "1"))])
            for _ in range(2):
                await storage.apply(changes)
                assert await storage.get_limit_notes() == {"kept": "1", "replaced": "2", "back": "3"}

    @pytest.mark.asyncio
    async def test_notes_are_stored_with_the_changes_or_not_at_all(self, open_storage: OpenStorage) -> None:
        """C22.2: a `SetLimitNotes` is stored with the other changes of its list, or not at all."""
        running, change = in_status(TaskStatus.RUNNING, "task"), SetLimitNotes({"old": None, "new": "2"})
        async with open_storage() as storage:
            needs(storage, Capability.LIMIT_NOTES)
            await storage.save(make_task())
            await storage.apply([SetLimitNotes({"old": "1"})])
            with pytest.raises(TaskNotFoundError):
                await storage.apply([change, Update(make_task("gone"))])
            assert await storage.get_limit_notes() == {"old": "1"}

            await storage.apply([Update(running), change])
            assert await storage.get_limit_notes() == {"new": "2"}
            assert await storage.get("task") == running

    @pytest.mark.asyncio
    async def test_a_note_outlasts_the_task_that_it_was_written_with(self, open_storage: OpenStorage) -> None:
        """C22.3: the deletion of a task deletes no note, also where the name of the note is the task's id."""
        async with open_storage() as storage:
            needs(storage, Capability.LIMIT_NOTES)
            await storage.save(make_task())
            await storage.apply(
                [Update(in_status(TaskStatus.COMPLETED, "task")), SetLimitNotes({"task": "1"})]
            )
            await storage.apply([Delete("task")])

            assert await storage.get_limit_notes() == {"task": "1"}

    @pytest.mark.asyncio
    async def test_notes_need_no_key(self, open_storage: OpenStorage) -> None:
        """C22.3: notes are stored and kept whichever keys are in use."""
        async with open_storage() as storage:
            needs(storage, Capability.LIMIT_NOTES)
            needs(storage, Capability.ENCRYPTION)
            await storage.apply([SetLimitNotes({"before": "1"})])
            await storage.set_keys_in_use(KeysInUse(frozenset({"0123456789ab"})), KeysInUse())
            await storage.apply([SetLimitNotes({"after": "2"})])

            assert await storage.get_limit_notes() == {"before": "1", "after": "2"}
