"""What a typed text means."""

import pytest

from durable_queue._operator.finding import Finder
from tests.command.operate.support import task
from tests.helpers.support import Work

GENERATED = "0123456789abcdef0123456789abcdef"


async def found(finder, text):
    return [one.id for one in await finder.find(text)]


@pytest.mark.parametrize(
    ("text", "ids"),
    [
        ("id-a", ["id-a"]),
        ("a", ["id-a"]),
        ("cafe\u0301", ["id-accent"]),
        (r"two\nlines", ["id-lines"]),
        ("cdef", [GENERATED]),
        ("def", []),
        ("mail 89abcdef", [GENERATED]),
        ("other 89abcdef", []),
        (r"\n", []),
    ],
)
async def test_the_first_meaning_that_matches_counts(queue_with, text, ids):
    queue = await queue_with(
        task("a"),
        task("named like an id", name="id-a"),
        task("accent", name="caf\xe9"),
        task("lines", name="two\nlines"),
        task("nameless", id=GENERATED, name=None),
    )
    assert await found(Finder(queue), text) == ids


@pytest.mark.parametrize(
    "text",
    [r"\u0000", r"a\x00", r"mail \u0000", "\0", "", " ", "a:\udcff", "x" * 1001, "\u0958" * 1000],
    ids=lambda text: ascii(text[:12]),
)
async def test_a_text_that_cannot_be_stored_matches_nothing(queue_with, text):
    assert await found(Finder(await queue_with(task("a"))), text) == []


async def test_the_end_of_an_id_can_be_limited_to_the_short_id(queue_with):
    finder = Finder(await queue_with(task("a", id=GENERATED)), takes_any_suffix=False)
    assert (await found(finder, "89abcdef"), await found(finder, "cdef")) == ([GENERATED], [])


async def test_a_key_is_found_within_the_group_unless_keys_are_off(queue_with):
    queue = await queue_with()
    queue.register(Work)
    keyed = await queue.enqueue(Work(), key="a:b", group="g")

    assert await found(Finder(queue), "a:b") == await found(Finder(queue, "g"), "work:a:b") == [keyed]
    assert await found(Finder(queue, "other"), "a:b") == []
    assert await found(Finder(queue, takes_keys=False), "a:b") == []
