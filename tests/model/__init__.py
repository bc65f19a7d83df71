"""Random walks of whole queues, compared with a model of what the clauses say."""

import pytest

pytest.register_assert_rewrite("tests.model.latest", "tests.model.sides", "tests.model.walk")
