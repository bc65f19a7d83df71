"""A few of the stories of trees whose law is the plain call."""

from functools import partial

import pytest

from tests.generated.model.databases import postgres_schema
from tests.generated.model.trees.stories import draw_story
from tests.generated.model.trees.telling import tell

pytestmark = pytest.mark.slow


def test_trees_give_what_their_plain_calls_give(postgres):
    """S2.10, S14.7, S22.9, S22.10, S23.6, S23.7: whatever is held, cancelled, retried or killed on the way."""
    for seed in range(80, 84):
        outcome = tell(draw_story(seed), partial(postgres_schema, postgres))
        assert not outcome.broken, str(outcome)
