"""Random walks of whole queues, compared with a model of what the clauses say."""

import pytest

pytest.register_assert_rewrite(
    "tests.generated.model.keys", "tests.generated.model.sides", "tests.generated.model.walk"
)
