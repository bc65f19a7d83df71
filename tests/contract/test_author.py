"""What the author of an adapter meets: a test module of a few lines, in either mode of pytest-asyncio."""

import os
import re
from pathlib import Path

import pytest

from contract_tests import QueueStorageContract, make_task
from contract_tests._base import first_difference
from contract_tests._walk import MAX_REPEATS
from durable_queue import MemoryQueueStorage
from durable_queue_sqlite import SqliteQueueStorage

pytestmark = pytest.mark.slow

pytest_plugins = ["pytester"]

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("mode", ["strict", "auto"])
def test_a_failure_shows_the_field(pytester, monkeypatch, mode):
    """In the project of an adapter's author the contract runs, fails where it must, and shows what differs."""
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(ROOT), os.environ.get("PYTHONPATH", "")]))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_PLUGINS", "pytest_asyncio.plugin")
    pytester.makeini(
        f"[pytest]\nasyncio_mode = {mode}\nasyncio_default_fixture_loop_scope = function\nfilterwarnings = error\n"
    )
    pytester.makepyfile(
        """
        import attrs
        import pytest
        from contract_tests import QueueStorageContract
        from durable_queue import MemoryQueueStorage

        class Forgetful(MemoryQueueStorage):
            async def save(self, task):
                await super().save(attrs.evolve(task, idempotency_key=None))

        class TestForgetful(QueueStorageContract):
            walk_examples = 2
            durable = False

            @pytest.fixture
            def open_storage(self):
                return Forgetful
        """
    )
    areas = "every_field_comes_back or dependents_come_in_order or random_walk or outlive_the"
    result = pytester.runpytest_subprocess("-k", areas, "-v", "-rs", "-p", "no:cacheprovider")

    result.assert_outcomes(passed=3, failed=1, skipped=2)
    result.stdout.fnmatch_lines(["*::test_every_field* FAILED*", "*::test_random_walk PASSED*100%*"])
    result.stdout.fnmatch_lines(["E *idempotency_key: None instead of 'idem-1'"])
    result.stdout.fnmatch_lines(
        ["SKIPPED*Not checked: that records outlive the storage object. Set durable = True."]
    )


class WakesForAnyTask(MemoryQueueStorage):
    opened = 0

    async def __aenter__(self):
        type(self).opened += 1
        return self

    async def get_next_wake_at(self):
        times = [task.next_attempt_at for task in await self.get_all() if not task.status.is_terminal]
        return min((at for at in times if at), default=None)


async def test_a_failed_walk_is_shortened_within_bounds():
    """A walk that fails is repeated a limited number of times, and names the few steps that are enough."""
    with pytest.raises(AssertionError, match="next wake: ") as caught:
        await QueueStorageContract().test_random_walk(WakesForAnyTask)

    (note,) = caught.value.__notes__
    assert re.fullmatch(
        r"These steps on an empty store are enough:\nSave\(id='\w', .*nextAttemptAt=\S+, held=True\)", note
    )
    assert WakesForAnyTask.opened <= QueueStorageContract.walk_examples + MAX_REPEATS


def test_a_difference_is_found_in_long_values():
    """The first difference is named by its place, however long the values are."""
    tasks = [make_task(str(number), group="x" * 9_000) for number in range(9)]
    others = [*tasks[:7], make_task("7", group="x" * 8_000 + "y"), *tasks[8:]]

    assert first_difference(tasks, others).startswith("the answer[7].group, from character 8000 on: 'xx")
    assert first_difference(tasks, tasks[:8]).startswith("the answer[8]: StoredTask(id='8'")
    assert first_difference({"a": tasks[0]}, {}).startswith("the answer['a']: StoredTask(id='0'")


class RaisesItsDriversError(MemoryQueueStorage):
    is_closed = False

    async def close(self):
        self.is_closed = True
        self.notify_lock_lost()

    async def get_all(self):
        if self.is_closed:
            raise ConnectionError("the connection is closed")
        return await super().get_all()


async def test_a_closed_storage_may_raise_any_error():
    """The error of a driver does as well as a StorageError."""
    await QueueStorageContract().test_the_queue_is_told_that_its_claim_ends(RaisesItsDriversError)


class ListensWithItsLock(SqliteQueueStorage):
    listens = False

    async def acquire_consumer(self):
        await super().acquire_consumer()
        self.listens = True

    async def changes_elsewhere(self):
        assert self.listens, "asked without the lock"
        return await super().changes_elsewhere()


@pytest.mark.parametrize("name", ["test_own_writes_are_not_others", "test_waiting_tasks_of_others_are_named"])
async def test_only_a_consumer_is_asked_for_changes(tmp_path, name):
    """The contract asks `changes_elsewhere` as the queue does: with the consumer lock."""

    class Contract(QueueStorageContract):
        claims_whole_store = True

    await getattr(Contract(), name)(lambda: ListensWithItsLock(tmp_path / "queue.db"))


def test_a_forgotten_fixture_is_explained(pytester):
    """A subclass that does not override the fixture is told which one, and what it returns."""
    pytester.makepyfile(
        """
        from contract_tests import QueueStorageContract

        class TestNothing(QueueStorageContract):
            pass
        """
    )
    result = pytester.runpytest_inprocess(
        "-k", "test_an_unknown_id", "-o", "asyncio_default_fixture_loop_scope=function"
    )

    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(
        ["*NotImplementedError: TestNothing must override the fixture open_storage; *"]
    )
