"""The random walks of whole queues, with PostgreSQL beside the reference."""

from functools import partial

import pytest

from tests.generated.model.changes import story_of_changes
from tests.generated.model.databases import postgres_schema
from tests.generated.model.walk import go, tell_stories

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("unfrozen_heap")
def test_postgres_and_the_clauses_agree_after_every_step(postgres):
    go(walks=4, steps=30, database=partial(postgres_schema, postgres))


def test_trees_live_as_the_clauses_say(postgres):
    tell_stories([5, 10, 15], partial(postgres_schema, postgres))


@pytest.mark.parametrize("keys", [False, True])
def test_the_latest_call_wins_and_tasks_move_as_the_clauses_say(postgres, keys):
    tell_stories([10], partial(postgres_schema, postgres), story_of_changes, keys=keys)
