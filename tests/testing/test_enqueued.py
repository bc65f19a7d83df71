"""`enqueued` compares stored tasks with calls (S33.8)."""

import re
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import ANY

import pytest

from durable_queue import BlockingQueue, DurableQueue, MemoryQueueStorage, UnknownTaskTypeError, task
from durable_queue.testing import enqueued


@dataclass
class Letter:
    to: str


@dataclass
class Greet:
    name: str


@task
def mail(letter: Letter, subject: str = "Welcome", *, files: tuple[Path, ...] = ()) -> str:
    return subject


@task
def note(value: int) -> None: ...


@dataclass(eq=False)
class Stamp:
    cents: int


@task
def stick(stamp: Stamp) -> None: ...


@task
def archive(folder: Path, texts: list[str]) -> None: ...


@pytest.fixture(name="queue")
def _queue():
    with BlockingQueue(MemoryQueueStorage(), tasks=[mail, note, stick, archive], start=False) as queue:
        yield queue


def test_an_item_equals_the_calls_with_its_function_and_arguments(queue):
    """S33.8."""
    queue.enqueue(mail.bind(Letter("ada"), files=(Path("a"),)), priority=3)
    [item] = enqueued(queue)

    assert item == mail.bind(letter=Letter("ada"), subject="Welcome", files=(Path("a"),))
    assert mail.bind(Letter(ANY), ANY, files=ANY) in enqueued(queue)
    assert item != mail.bind(Letter("bob"), files=ANY)
    assert item != mail.bind(Letter("ada"))
    assert item != note.bind(ANY)
    assert item != "mail"
    assert (enqueued(queue), item.record.priority) == ([item], 3)


def test_a_value_of_a_class_without_equality_still_equals_its_call(queue):
    """S33.8."""
    queue.enqueue(stick.bind(Stamp(5)))

    assert enqueued(queue) == [stick.bind(Stamp(5))]
    assert enqueued(queue) != [stick.bind(Stamp(6))]


def test_an_output_equals_that_of_an_equal_call(queue):
    def archiving(to, folder="a"):
        return archive.bind(Path(folder), ["first", mail.bind(Letter(to)).output])

    queue.enqueue(archiving("ada"))
    [item] = enqueued(queue, type=archive)

    assert item == archiving("ada")
    assert item == archive.bind(Path("a"), ["first", ANY])
    assert item != archiving("bob")
    assert item != archiving("ada", folder="b")
    assert item != archive.bind(Path("a"), [mail.bind(Letter("ada")).output, "first"])


def test_options_and_an_unknown_function_are_refused(queue):
    """S33.8."""
    queue.enqueue(note.bind(1))
    [item] = enqueued(queue)

    with pytest.raises(TypeError, match="record"):
        item == note.bind(1).options(priority=0)  # noqa: B015 - it raises
    with pytest.raises(UnknownTaskTypeError):
        item == task(lambda: None).bind()  # noqa: B015 - it raises


def test_a_failed_assertion_shows_both_values(queue):
    queue.enqueue(mail.bind(Letter("ada")))

    with pytest.raises(AssertionError) as caught:
        assert enqueued(queue) == [mail.bind(Letter("ada"), "Bye")]

    # pytest colours the values if it writes to a terminal.
    plain = re.sub(r"\x1b\[[\d;]*m", "", str(caught.value))
    assert "mail(letter=Letter(to='ada'), subject='Welcome', files=()) [expected subject='Bye']" in plain


async def test_it_is_awaited_for_a_durable_queue_and_takes_filters_and_task_classes(tmp_path):
    async with DurableQueue(tmp_path / "tasks.db", tasks=[note], start=False) as queue:
        queue.register(Greet, type="greet")
        await queue.enqueue(Greet("ada"), group="people")
        await queue.enqueue(note.bind(1))

        assert await enqueued(queue) == [Greet("ada"), note.bind(1)]
        assert await enqueued(queue, group="people") == [Greet("ada")]
        assert await enqueued(queue, group="people") != [Greet("bob")]


def test_a_task_of_an_unknown_type_is_shown_and_equals_no_call():
    storage = MemoryQueueStorage()
    with BlockingQueue(storage, tasks=[note], start=False) as queue:
        queue.enqueue(note.bind(1))
    with BlockingQueue(storage, tasks=[mail], start=False) as queue:
        [item] = enqueued(queue)

    assert (repr(item), item == mail.bind(ANY)) == ('note({"value":1})', False)
