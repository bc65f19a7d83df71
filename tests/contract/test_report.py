"""What a run of the contract tells an adapter's author beside passed and failed."""

import os
from pathlib import Path

import attrs
import pytest

from contract_tests import QueueStorageContract
from contract_tests._methods.records import _OPTIONAL_FIELDS
from durable_queue import MemoryQueueStorage
from tests.contract.test_newer_fields import rewriting

pytest_plugins = ["pytester"]

ROOT = Path(__file__).parents[2]

TESTS = """
import attrs
import pytest
from contract_tests import QueueStorageContract
from durable_queue import Capability, MemoryQueueStorage, QueueStorage

class Simple(MemoryQueueStorage):
    capabilities = Capability.ATOMIC

    async def save(self, task):
        await super().save(attrs.evolve(task, is_replacing=False))

    async def update(self, task):
        await super().update(attrs.evolve(task, is_replacing=False))

    apply = QueueStorage.apply

    async def release_consumer(self):
        pass

class TestSimple(QueueStorageContract):
    @pytest.fixture
    def open_storage(self):
        return Simple

def test_of_the_author():
    "It is no part of the contract."
    assert False
"""
CHOSEN = "kill or outage or optional_field or step or metadata or releasing or is_told or of_the_author"

REPORT = [
    "test_simple.py::TestSimple",
    "  Lacks the field is_replacing. A retry also runs calls that a newer one has replaced.",
    "  Not checked: that a queue survives a kill. Override the fixture open_in_process.",
    "  Not checked: that an outage gives no wrong answers. Override the fixture outage.",
    "  Not declared, and so not checked: STEPS, METADATA, CACHE.",
    'No test can check a loss of power * "What the tests do not check" in docs/maintainers/storage-contract.md.',
]


@pytest.fixture
def run(pytester, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(ROOT), os.environ.get("PYTHONPATH", "")]))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_PLUGINS", "pytest_asyncio.plugin,xdist.plugin")
    pytester.makeini("[pytest]\nasyncio_default_fixture_loop_scope = function\nfilterwarnings = error\n")
    pytester.makepyfile(test_simple=TESTS)
    return lambda *options: pytester.runpytest_subprocess("-q", "-rs", "--tb=short", "-k", CHOSEN, *options)


@pytest.mark.slow
def test_a_run_says_what_a_failed_test_expected_and_what_it_has_not_checked(run):
    output = run().stdout

    output.fnmatch_lines(["*= what the storage contract has not checked =*", *REPORT], consecutive=True)
    output.fnmatch_lines(["E   Expected by C11.2: releasing a lock that is not held does nothing."])
    output.no_fnmatch_line("E *It is no part of the contract*")
    output.fnmatch_lines(["SKIPPED *[0-9]: Not checked: that a queue survives a kill. *"])
    output.no_fnmatch_line("Expected by*")


@pytest.mark.slow
def test_a_run_that_leaves_out_the_kill_says_so(run):
    report = [
        "test_simple.py::TestSimple",
        "  Not checked: that a queue survives a kill. Let test_a_killed* run.",
    ]
    run("-k", "test_an_empty_list").stdout.fnmatch_lines(report, consecutive=True)


@pytest.mark.slow
def test_a_worker_of_xdist_reports_too(run):
    run("-n1").stderr.fnmatch_lines(REPORT, consecutive=True)


@pytest.mark.parametrize("field", _OPTIONAL_FIELDS)
async def test_a_dropped_field_is_named_with_its_loss(field):
    def drop(task):
        owner, _, name = field.rpartition(".")
        default = attrs.fields_dict(type(getattr(task, owner) if owner else task))[name].default
        value = attrs.evolve(getattr(task, owner), **{name: default}) if owner else default
        return attrs.evolve(task, **{owner or name: value})

    with pytest.raises(pytest.skip.Exception, match=rf"^Lacks the field {field}\. \w"):
        await QueueStorageContract().test_an_optional_field_comes_back(rewriting(drop, in_saves=True), field)


async def test_an_optional_field_with_another_value_fails():
    class Garbles(MemoryQueueStorage):
        async def save(self, task):
            await super().save(attrs.evolve(task, limit_key=task.limit_key[:2]))

    with pytest.raises(AssertionError):
        await QueueStorageContract().test_an_optional_field_comes_back(Garbles, "limit_key")
