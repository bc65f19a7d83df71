"""The tests that kill a process notice a wrong lock and a missing transaction, and accept a lease."""

import os
from functools import partial
from pathlib import Path

import pytest

from contract_tests import QueueStorageContract
from docs.examples.json_file_storage import AtomicJsonFileStorage, JsonFileStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.contract.mutants import killed

pytestmark = pytest.mark.slow

TAKEN_OVER = "test_a_killed_queue_is_taken_over"
LIVE_LOCK = "test_a_live_lock_outlasts_a_dead_one"
WHOLE_LIST = "test_a_kill_leaves_no_part_of_a_list"
WHOLE_OUTCOME = "test_a_kill_parts_no_outcome_from_its_entry_or_its_steps"

needs_time_zones = pytest.mark.skipif(
    os.name == "nt" or not Path("/usr/share/zoneinfo/Etc/GMT-14").exists(),
    reason="the system does not know the other process's zone",
)


async def run(test, open_storage, open_in_process=None, **flags):
    flags = {"durable": True, "claims_whole_store": True, "max_changes": 200, **flags}
    contract = type("Contract", (QueueStorageContract,), flags)()
    try:
        await getattr(contract, test)(open_storage, open_in_process or open_storage)
    except pytest.skip.Exception as skip:
        pytest.fail(f"skipped: {skip}")


@pytest.mark.parametrize(
    ("mutant", "test", "words"),
    [
        (killed.WritesOnlyInClose, TAKEN_OVER, "Is each write committed at once"),
        (killed.DoesNotRenew, LIVE_LOCK, "renew a lease before it ends"),
        (killed.LocksOnlyItsProcess, LIVE_LOCK, "Keep the lock in the store"),
        pytest.param(
            killed.DeletesTheLockInClose,
            LIVE_LOCK,
            "closing another object must not end the lock",
            marks=pytest.mark.skipif(os.name == "nt", reason="Windows deletes no open file"),
        ),
        (killed.HasNoTransaction, WHOLE_LIST, "Write each list in one transaction"),
        (killed.RefusesUpdates, WHOLE_LIST, "the other process has failed"),
        (killed.SendsAPipeline, WHOLE_LIST, "Write each list in one transaction"),
    ],
)
@pytest.mark.long_after_first
async def test_a_mutant_fails(tmp_path, mutant, test, words):
    with pytest.raises(AssertionError, match=words):
        await run(test, partial(mutant, tmp_path / "store"))


@pytest.mark.parametrize(
    "mutant", [killed.HasALockWithoutEnd, pytest.param(killed.LeasesByLocalTime, marks=needs_time_zones)]
)
async def test_a_lock_that_outlasts_the_lease_fails(tmp_path, mutant):
    with pytest.raises(AssertionError, match=r"has not ended after 0\.5 s.*set max_lease_seconds"):
        await run(TAKEN_OVER, partial(mutant, tmp_path / "store"), max_lease_seconds=0.5)


@pytest.mark.parametrize("test", [TAKEN_OVER, LIVE_LOCK])
async def test_a_renewed_lease_passes(tmp_path, test):
    await run(test, partial(killed.RenewsItsLease, tmp_path / "store"))


async def test_a_lambda_is_explained(tmp_path):
    with pytest.raises(Exception, match=r"open_in_process must return .*functools\.partial"):
        await run(TAKEN_OVER, lambda: SqliteQueueStorage(tmp_path / "store"))


async def test_an_error_of_the_other_process_is_shown(tmp_path, capfd):
    with pytest.raises(AssertionError, match="the other process has failed; see its stderr"):
        await run(TAKEN_OVER, partial(SqliteQueueStorage, tmp_path / "store"), partial(int, "no storage"))

    assert "ValueError: invalid literal" in capfd.readouterr().err


async def test_another_store_in_the_other_process_is_explained(tmp_path):
    with pytest.raises(AssertionError, match="Does open_in_process open the store of open_storage"):
        await run(TAKEN_OVER, *(partial(SqliteQueueStorage, tmp_path / name) for name in ("one", "other")))


@pytest.mark.parametrize(
    "mutant",
    [
        killed.StoresEntriesLast,
        killed.StoresEntriesFirst,
        killed.DeletesStepsFirst,
        killed.StoresNotesLast,
        killed.StoresEntriesLastUnseen,
    ],
)
@pytest.mark.long_after_first
async def test_an_outcome_in_two_transactions_fails(tmp_path, mutant):
    with pytest.raises(AssertionError, match="in the transaction that writes the tasks"):
        await run(WHOLE_OUTCOME, partial(mutant, tmp_path / "store"), max_changes=1_000)


@pytest.mark.long
@pytest.mark.parametrize("adapter", [AtomicJsonFileStorage, killed.KeepsOnlySteps, killed.KeepsOnlyEntries])
async def test_an_outcome_in_one_transaction_passes(tmp_path, adapter):
    await run(WHOLE_OUTCOME, partial(adapter, tmp_path / "store"))


@pytest.mark.parametrize("adapter", [JsonFileStorage, killed.HasNoTransaction])
async def test_an_adapter_with_neither_steps_nor_entries_is_not_killed_for_them(tmp_path, adapter):
    with pytest.raises(pytest.fail.Exception, match="skipped: this adapter does not declare"):
        await run(WHOLE_OUTCOME, partial(adapter, tmp_path / "store"))
