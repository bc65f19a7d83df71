"""Retry on the page of a task that failed dependencies have ended."""

import pytest

from tests.core.engine.handlers import fail, succeed
from tests.helpers.support import Other, Work


@pytest.mark.parametrize("causes", [2, 11])
def test_the_button_of_a_join_reopens_all_its_causes(queue, mount, causes):
    queue.register(Other, fail)
    join = queue.enqueue(Work(), depends_on=queue.enqueue_all([Other()] * causes))
    queue.start()
    queue.drain()
    queue.register(Other, succeed, replace=True)
    client = mount(queue, allow_changes=True)
    # A change to a selection leaves the causes outside it alone.
    assert client.change_all("retry", status="cancelled").status == 409

    page = client.get("task", id=join)
    assert "Retry with its causes" in page.text
    assert client.post(*page.actions).status == 303
    assert queue.wait(join).status.value == "completed"
