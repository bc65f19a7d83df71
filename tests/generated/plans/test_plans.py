"""Compares the plans of generated scripts with the runs that follow them."""

from collections import Counter

import pytest

from durable_queue import MemoryQueueStorage
from durable_queue_sqlite import SqliteQueueStorage
from tests.generated.plans.stories import Story

STEPS = 6


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seeds", "is_encrypted"),
    [
        (range(8), False),
        pytest.param(range(8, 60), False, marks=pytest.mark.long),
        pytest.param(range(125, 160), True, marks=[pytest.mark.integration, pytest.mark.long]),
    ],
)
def test_a_run_does_what_its_plan_has_said(tmp_path, seeds, is_encrypted):
    """S29.26, S30.24, S30.25: every other story is on SQLite."""
    seen, options = Counter(), {}
    if is_encrypted:
        from durable_queue.encryption import Keys, new_key  # noqa: PLC0415 - an extra

        options["encryption"] = Keys([new_key()])
    for seed in seeds:
        (folder := tmp_path / str(seed)).mkdir()
        file = SqliteQueueStorage(folder / "run.db", synchronous="NORMAL")
        story = Story(seed, folder, file if seed % 2 else MemoryQueueStorage(), **options)
        try:
            for _ in range(STEPS):
                story.step()
        except Exception as error:
            error.add_note(f"in the story with the seed {seed}")
            raise
        seen += story.seen

    assert seen.keys() >= {
        "cached",
        "done",
        "forgotten",
        "unknown",
        "nothing to run",
        *(["refused"] if seeds[12:] else []),
    }
