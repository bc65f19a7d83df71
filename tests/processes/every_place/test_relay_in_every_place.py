"""The places "in a relay" are what their name says. Otherwise the other tests would prove nothing there."""

import pytest

from tests.core.engine.common import assert_task
from tests.processes.every_place import cases
from tests.processes.every_place.conftest import IN_RELAY


@pytest.mark.parametrize("place", IN_RELAY.values(), indirect=True)
@pytest.mark.parametrize("form", ["class", "function"])
def test_a_case_takes_the_slot_of_a_quick_task_and_passes_it_on(place, form):
    # On a loaded machine, the timer could end the relay before the case has returned.
    place.relays.seconds = None

    task = place.wait(place.submit(form, cases.give, "text"))

    assert_task(task, "completed", attempts=1, result="text")
    [(_, follower), (followed, _)] = place.relays.passes
    assert follower == followed == task.id
