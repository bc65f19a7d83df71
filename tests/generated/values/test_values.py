"""Some generated values on every route; ``python -m tests.generated.values`` sends many, and reads damaged ones."""

import re
import subprocess
import sys
from collections import OrderedDict, defaultdict, deque
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from pathlib import Path
from unittest.mock import patch
from zoneinfo import ZoneInfo

import pytest

from durable_queue import PayloadError
from tests.generated.model.databases import postgres_schema, sqlite_file
from tests.generated.values.classes import Box, Point, Twin
from tests.generated.values.drawing import LIBRARIES
from tests.generated.values.oracle import portrait
from tests.generated.values.routes import ROUTES, send

pytestmark = pytest.mark.slow

KINDS = {
    *(
        "leaf",
        "none",
        "nan",
        "datetime",
        "time",
        "list",
        "deque",
        "set",
        "frozenset",
        "tuple",
        "mapping",
        "row",
    ),
    *("instance", "exact", "wider", "wrong"),
}


def assert_lawful(report):
    assert not report.faults, "\n".join(report.faults)
    assert report.arrived.keys() == ROUTES.keys()


@pytest.mark.long_after_first
@pytest.mark.parametrize("seeds", [range(50), range(1000, 1400)], ids=["few", "many"])
async def test_a_value_arrives_as_it_was_or_is_refused(seeds):
    report = await send(seeds, sqlite_file)

    assert_lawful(report)
    assert report.kinds >= KINDS
    assert report.refused


@pytest.mark.integration
async def test_the_law_holds_for_numpy_and_pydantic():
    report = await send(range(100, 130), sqlite_file, libraries=LIBRARIES)

    assert_lawful(report)
    assert report.kinds >= {"numpy", "model"}


async def test_the_law_holds_with_encryption_and_in_a_pool():
    assert_lawful(await send(range(200, 220), sqlite_file, run_in="process", is_encrypted=True))


@pytest.mark.parametrize("is_encrypted", [False, True], ids=["plain", "encrypted"])
async def test_the_law_holds_on_postgres(postgres, is_encrypted):
    seeds = range(300, 315)

    assert_lawful(await send(seeds, partial(postgres_schema, postgres), is_encrypted=is_encrypted))


@pytest.mark.parametrize(
    "libraries",
    [(), pytest.param(LIBRARIES, marks=pytest.mark.integration)],
    ids=["standard", "with libraries"],
)
def test_a_damaged_record_is_read_or_refused_and_has_no_other_effect(libraries):
    command = [sys.executable, "-m", __package__, "--mutations", "100", "--libraries", *libraries]

    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.startswith("100 mutations and 1000 of")


async def test_a_queue_that_converts_values_is_noticed():
    with (
        patch("durable_queue._core.values.tagging._value_of", lambda _, content, *__: content),
        patch("durable_queue._core.values.round_trip.Comparison.difference", return_value=None),
    ):
        report = await send(range(10), sqlite_file)

    found = [re.search(r"found: +(.*)", fault)[1] for fault in report.faults]
    assert any(not text.startswith("PayloadError") for text in found)


async def test_a_queue_that_refuses_too_much_is_noticed():
    with patch("durable_queue._core.values.tagging.Tagging.of", side_effect=PayloadError("has a tag")):
        report = await send(range(10), sqlite_file)

    assert any("has a tag" in fault for fault in report.faults)


def test_the_oracle_tells_equal_values_apart():
    noon = datetime(2030, 1, 1, 12, tzinfo=UTC)
    values = [
        *(
            0,
            0.0,
            -0.0,
            False,
            Decimal(0),
            Decimal("0.0"),
            Point(0),
            Point(0.0),
            Twin(0),
            range(0),
            range(1, 1),
        ),
        *(noon, noon.replace(fold=1), noon.replace(tzinfo=ZoneInfo("UTC"))),
        *(noon.replace(tzinfo=timezone(timedelta(0), "Z")), deque(), deque(maxlen=1), set(), frozenset()),
        *({}, OrderedDict(), defaultdict(), defaultdict(int), {1: 0}, {1.0: 0}, {1: 0, 2: 0}, {2: 0, 1: 0}),
    ]

    assert len({portrait([{"a": Box(value)}]) for value in values}) == len(values)
