"""The adapters of earlier releases pass today's contract tests with the flags that they had."""

import pytest

from contract_tests import QueueStorageContract
from tests.compat import stores

pytestmark = pytest.mark.slow


class Earlier(QueueStorageContract):
    walk_examples = 1

    @pytest.fixture
    def open_storage(self, tmp_path):
        return stores.ALL[self.store](tmp_path)


class TestServer(Earlier):
    store = "server"
    durable = claims_whole_store = True


class TestWrapperAroundSqlite(Earlier):
    store = "Wrapper-sqlite"
    durable = claims_whole_store = answers_expiry = True


class TestSubclassOfSqlite(TestWrapperAroundSqlite):
    store = "OverridesApply-sqlite"


class TestWrapperAroundMemory(Earlier):
    """It overrides `changes_elsewhere`, though its store does not open twice."""

    store = "WrapperWithConsumedBy-memory"


class TestSubclassOfMemory(Earlier):
    store = "OwnProperties-memory"


class TestWrapperAroundThirteenMethods(Earlier):
    """It overrides the methods for steps, though its store keeps none."""

    store = "Wrapper-json"
    durable = True
