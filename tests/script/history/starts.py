"""Starts of a script that end in a failure."""

import pytest

from durable_queue import TaskFailedError, run
from tests.script import world


def fail(call, store, *broken, **options):
    """Run a call while some of its tasks are broken, mend them, and return the error."""
    world.broken.update(broken)
    with pytest.raises(TaskFailedError) as raised:
        run(call, store, **options)
    world.broken.clear()
    world.taken()
    return raised.value
