"""A short patience that does not depend on the speed of the machine."""

from unittest import mock


def impatient(clock):
    """Shorten the patience for one call that is certain to be stuck. The other waits of the test keep theirs."""
    return mock.patch.object(clock._simulation, "patience", 0.02)
