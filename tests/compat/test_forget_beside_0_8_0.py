"""`forget` from a second process, and what release 0.8.0 does with its request and its empty entries."""

from functools import partial

import pytest

from durable_queue.encryption import new_key
from tests.compat.releases import run_program

pytestmark = pytest.mark.slow


@pytest.fixture(params=[[], pytest.param([new_key()], marks=pytest.mark.long)], ids=["plain", "encrypted"])
def program(request, source_of, new_store):
    """A function that runs commands with a release, all on one store."""
    address = new_store()
    return lambda release, *commands, **options: run_program(
        "forgetting_program.py", source_of(release), address, request.param, *commands, **options
    )


def forget_beside(program, consumer):
    """Return what `forget` gives beside a consumer, and what that consumer then does with the calls."""
    answers = []
    forget = partial(program, "this", "forget")
    after = program(consumer, "wait", "call", meanwhile=lambda: answers.append(forget()["forget"]))
    return answers[0], after["call"]


def test_a_consumer_in_another_process_carries_it_out(program):
    """S19.3, S29.24."""
    assert forget_beside(program, "this") == (2, [True, True])


def test_a_consumer_of_0_8_0_refuses_the_request(program):
    """S19.3."""
    answer, have_run = forget_beside(program, "0.8.0")
    assert answer.startswith("QueueStateError: the consumer cannot read this request to forget")
    assert have_run == [False, False]


def test_0_8_0_never_takes_a_forgotten_result(program):
    """S29.24: that release has also stored the results."""
    program("0.8.0", "call")
    assert program("this", "forget") == {"forget": 2}
    has_asked, error = program("0.8.0", "call")["call"]
    assert has_asked is True
    assert "its stored result cannot be read" in error
    assert program("this", "call") == {"call": [False, True]}
