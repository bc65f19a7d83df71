"""What the hooks of a converter share with their caller during one write or one read.

A cattrs hook gets only a value, and does not know where that value lies or which record it is of.
"""

from contextvars import ContextVar
from enum import Enum, auto
from typing import Any

from durable_queue._core.model.facts import Facts, facts_at, members_of
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.util.tags import content_of


class Dropping(Enum):
    """When a stored field may be dropped because its class does not declare it."""

    NEVER = auto()
    """For arguments. The caller may rely on the field, as on ``dry_run=True``."""

    UNLESS_RENAMED = auto()
    """For results. A class that also has a field which is not stored would give that field its default."""

    ALWAYS = auto()
    """Where a conversion has been asked for."""


dropping = ContextVar("durable_queue_dropping", default=Dropping.NEVER)


class Passage:
    """One write or one read.

    Args:
        is_exact: whether the value has the fact ``exact``.
        tags_unions: whether each member of a union gets a tag, because one would come back as another member.

    Attributes:
        needs_exact: whether a read hook has relied on `is_exact`.
        classes: those that the names of tags have led to.
    """

    __slots__ = ("_objects", "classes", "is_exact", "needs_exact", "tags_unions")

    def __init__(self, *, is_exact: bool, tags_unions: bool = False) -> None:
        self.is_exact = is_exact
        self.tags_unions = tags_unions
        self.needs_exact = False
        self.classes: dict[str, Any] = {}
        # By `id`, a JSON object and its facts. The object is kept so that its `id` is not used again.
        self._objects: dict[int, tuple[object, Facts]] = {}

    def own_facts(self, data: object) -> Facts:
        """Return the facts that have been noted for a JSON object."""
        return self._objects[id(data)][1] if id(data) in self._objects else {}

    def note(self, data: object, facts: Facts) -> None:
        """Add to the facts about a JSON object."""
        self._objects[id(data)] = data, self.own_facts(data) | facts

    def copy_facts(self, data: object, copy: object) -> None:
        """Give the copy of a JSON object the facts about that object."""
        if facts := self.own_facts(data):
            self.note(copy, facts)

    def collect(self, data: object) -> Facts:
        """Return the tree of all facts that have been noted for some JSON."""
        if not self._objects:
            return {}
        facts = dict(self.own_facts(content_of(data)))
        for step, member in members_of(data):
            if type(member) not in SCALARS and (node := self.collect(member)):
                facts[f".{step}"] = node
        return facts

    def spread(self, data: object, facts: Facts) -> None:
        """Undo `collect`."""
        self.note(content_of(data), facts)
        if any(key.startswith(".") for key in facts):
            for step, member in members_of(data):
                if node := facts_at(facts, step):
                    self.spread(member, node)


passage: ContextVar[Passage | None] = ContextVar("durable_queue_passage", default=None)


def note_fact(written: object, key: str, names: list[str]) -> None:
    """Record a fact about a JSON object that a hook has written."""
    if (current := passage.get()) is not None:
        current.note(written, {key: names})


def fact_about(data: object, key: str) -> list[str]:
    """Return a fact about a JSON object that a hook is reading; an empty list if there is none."""
    current = passage.get()
    return [] if current is None else current.own_facts(data).get(key, [])


def reads_exactly() -> bool:
    """Whether a read hook is to keep something that release 0.9.0 has converted.

    Each value is read back before it is stored. So this question also shows that a value needs the fact ``exact``.
    """
    current = passage.get()
    if current is None or not current.is_exact:
        return False
    current.needs_exact = True
    return True


def tags_unions() -> bool:
    """Whether the write hook of a union is to pass its value on, so that the value gets a tag."""
    return (current := passage.get()) is not None and current.tags_unions
