"""The storage contract as tests: what every adapter must do, then one part for each capability.

An adapter author subclasses `QueueStorageContract` in a test module and overrides one fixture:

    class TestMyStorage(QueueStorageContract):
        durable = True

        @pytest.fixture
        def open_storage(self, tmp_path):
            return lambda: MyStorage.open(tmp_path / "queue.db")

Each test names the clauses of ``docs/maintainers/storage-contract.md`` that it checks.
"""

# ruff: noqa: E402 - the parts are imported after their registration

import pytest

# An adapter's author sees the values that differ only if the asserts are rewritten.
pytest.register_assert_rewrite(
    *(
        f"contract_tests.{part}"
        for part in ("_capabilities", "_methods", "_queues", "_reads", "_sizes", "_walk")
    )
)

from contract_tests._base import CauseOutage, Damage, LoseClaim, OpenStorage, WriteMarker, make_task
from contract_tests._capabilities.atomic import AtomicArea
from contract_tests._capabilities.cache import CacheArea
from contract_tests._capabilities.children import ChildrenArea
from contract_tests._capabilities.declarations import DeclarationsArea
from contract_tests._capabilities.encryption import EncryptionArea
from contract_tests._capabilities.in_order import InOrderArea
from contract_tests._capabilities.limit_notes import LimitNotesArea
from contract_tests._capabilities.markers import MarkersArea
from contract_tests._capabilities.metadata import MetadataArea
from contract_tests._capabilities.read_ahead import AheadArea
from contract_tests._capabilities.relay import RelayArea
from contract_tests._capabilities.requests import MailboxArea
from contract_tests._capabilities.rewriting import RewritingArea
from contract_tests._capabilities.shared import SharedArea
from contract_tests._capabilities.steps import StepsArea
from contract_tests._methods.apply import ApplyArea
from contract_tests._methods.concurrency import ConcurrencyArea
from contract_tests._methods.consumer import ConsumerArea
from contract_tests._methods.dependents import DependentsArea
from contract_tests._methods.durability import DurabilityArea
from contract_tests._methods.expiry import ExpiryArea
from contract_tests._methods.keys import KeysArea
from contract_tests._methods.limit_keys import LimitKeysArea
from contract_tests._methods.matching import MatchingArea
from contract_tests._methods.paging import PagingArea
from contract_tests._methods.queries import QueriesArea
from contract_tests._methods.readiness import ReadinessArea
from contract_tests._methods.records import RecordsArea
from contract_tests._methods.unreadable import UnreadableArea
from contract_tests._queues.kills import KillsArea
from contract_tests._queues.workflows import WorkflowsArea
from contract_tests._reads import ReadsArea
from contract_tests._sizes import SizesArea
from contract_tests._walk import WalkArea

__all__ = [
    "CauseOutage",
    "Damage",
    "LoseClaim",
    "OpenStorage",
    "QueueStorageContract",
    "WriteMarker",
    "make_task",
]


# Pytest runs the tests of the last base first, so read this list from the bottom.
class QueueStorageContract(
    WalkArea,
    KillsArea,
    WorkflowsArea,
    ReadsArea,
    SizesArea,
    # The capabilities
    RelayArea,
    LimitNotesArea,
    InOrderArea,
    CacheArea,
    RewritingArea,
    EncryptionArea,
    MetadataArea,
    ChildrenArea,
    MailboxArea,
    SharedArea,
    StepsArea,
    MarkersArea,
    AheadArea,
    AtomicArea,
    DeclarationsArea,
    # The thirteen methods and the defaults
    UnreadableArea,
    ConsumerArea,
    DurabilityArea,
    ConcurrencyArea,
    ApplyArea,
    ExpiryArea,
    MatchingArea,
    DependentsArea,
    KeysArea,
    LimitKeysArea,
    ReadinessArea,
    PagingArea,
    QueriesArea,
    RecordsArea,
):
    """Every test of the contract. Subclass it under a name that begins with ``Test`` and override `open_storage`.

    The tests of a `Capability` run when the storage declares it. The flags `durable`, `answers_expiry` and
    `claims_whole_store`, and the fixtures `open_in_process`, `outage`, `damage`, `lose_claim` and `write_marker`,
    widen what is checked. `opens_twice`, `max_text_bytes` and `max_changes` narrow it. A run ends with a list of what
    it has not checked.
    """
