"""Remembered steps and postponed tasks in the commands."""

from datetime import timedelta

import pytest

from tests.helpers.support import Work

pytestmark = pytest.mark.medium


def test_steps_are_shown_and_can_be_forgotten(cli, service):
    charges = []

    async def order(task, context):
        await context.step("charge", charges.append, 1)
        context.postpone(delay=timedelta(hours=1))

    service.register(Work, order)
    service.enqueue(Work(), name="order")
    service.start()
    service.drain()

    assert cli("list q.db").lines[1].startswith("postponed")
    assert "steps done  charge" in cli("show q.db order").out
    assert cli("show q.db order --json").objects[0]["steps"] == ["charge"]
    why = cli("why q.db order")
    assert (why.status, "postponed by its handler" in why.out, "'charge'" in why.out) == (0, True, True)
    for option, count in ("", 1), ("--fresh", 2):
        assert "postponed  -> ready" in cli(f"{why.advice} {option}").out
        service.drain()
        assert len(charges) == count
