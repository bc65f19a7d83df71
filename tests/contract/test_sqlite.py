"""The SQLite storage keeps the storage contract."""

import os
import sqlite3
from contextlib import closing
from functools import partial

import pytest

from contract_tests import QueueStorageContract
from durable_queue_sqlite import SqliteQueueStorage
from tests.contract.markers import mark_in_file
from tests.sqlite.disk_faults.injectors import DAMAGED

pytestmark = pytest.mark.medium


class TestSqliteQueueStorage(QueueStorageContract):
    """Every part of the contract, the optional ones included."""

    durable = True
    answers_expiry = True
    claims_whole_store = True
    prefix = ""

    @pytest.fixture
    def open_storage(self, tmp_path):
        """Open the same file each time."""
        return partial(SqliteQueueStorage, tmp_path / "queue.db")

    @pytest.fixture
    def open_in_process(self, open_storage):
        return open_storage

    @pytest.fixture
    def outage(self, tmp_path):
        """Damage the first page of the tasks, and mend it afterwards."""
        return lambda storage: DAMAGED.lasts(getattr(storage, "inner", storage), tmp_path / "queue.db")

    @pytest.fixture
    def damage(self, tmp_path):
        """Write something else in the place of a record's retry policy."""

        async def damage(task_id):
            with closing(sqlite3.connect(tmp_path / "queue.db")) as connection, connection:
                connection.execute(
                    f"UPDATE {self.prefix}tasks SET retry_policy = 'no policy' WHERE id = ?", (task_id,)
                )

        return damage

    @pytest.fixture
    def lose_claim(self, tmp_path, monkeypatch):
        """Delete the file that is locked, which Windows does not allow, on a system that cannot lock the folder."""
        monkeypatch.setattr("durable_queue_sqlite._file.ofd.ABI", None)

        async def lose_claim(storage):
            (tmp_path / "queue.db.lock").unlink()

        return None if os.name == "nt" else lose_claim

    @pytest.fixture
    def write_marker(self, tmp_path):
        return partial(mark_in_file, tmp_path / "queue.db", prefix=self.prefix)

    @pytest.mark.slow
    async def test_random_walk(self, open_storage):
        await super().test_random_walk(open_storage)


@pytest.mark.slow
class TestSharedSqliteQueueStorage(TestSqliteQueueStorage):
    """The same in the database of an application, without a write-ahead log and beside a table of the same name."""

    prefix = "durable_queue_"
    walk_examples = 4  # the class above takes all walks through the same statements
    max_text_bytes, max_changes = 6 * 2**20, 100  # and the full sizes

    @pytest.fixture
    def open_storage(self, tmp_path):
        """Open the same database each time."""
        with closing(sqlite3.connect(tmp_path / "queue.db")) as connection, connection:
            connection.execute("CREATE TABLE tasks (title TEXT)")
        return partial(SqliteQueueStorage, tmp_path / "queue.db", shared=True)
