"""Make a story that goes wrong as short as it can be while it breaks the same law."""

from collections.abc import Iterator
from dataclasses import replace

from tests.generated.model.databases import Database
from tests.generated.model.trees.programs import Node, Program, Use
from tests.generated.model.trees.stories import Story
from tests.generated.model.trees.telling import Outcome, tell


def shorten(outcome: Outcome, law: str, database: Database) -> Outcome:
    """Return the outcome of a story from which no single thing can be left out."""
    position, has_shrunk = 0, False
    while True:
        candidates = list(_simpler(outcome.story))
        if position >= len(candidates):
            if not has_shrunk:
                return outcome
            position, has_shrunk = 0, False
            continue
        tried = tell(candidates[position], database)
        if law in tried.broken:
            outcome, has_shrunk = tried, True
        else:
            position += 1


def _simpler(story: Story) -> Iterator[Story]:
    events, program = story.events, story.program
    for root in program.roots:
        yield story._replace(
            program=replace(program, roots=tuple(one for one in program.roots if one != root)),
            events=tuple(event for event in events if root not in event.names),
        )
    for number in reversed(range(len(events))):
        before, event, after = events[:number], events[number], events[number + 1 :]
        yield story._replace(events=before + after)
        if event.is_elsewhere:
            yield story._replace(events=(*before, event._replace(is_elsewhere=False), *after))
        if event.what in {"chain", "enqueue behind"}:
            apart = [event._replace(what="enqueue", names=(name,)) for name in event.names]
            yield story._replace(events=(*before, *apart, *after))
    for name in sorted(program.below(program.roots, spawns=True), reverse=True):
        for node in _simpler_nodes(program.nodes[name], program):
            yield story._replace(program=replace(program, nodes={**program.nodes, name: node}))


def _simpler_nodes(node: Node, program: Program) -> Iterator[Node]:
    for field, value in node.given().items():
        if isinstance(value, tuple):
            for number, one in enumerate(value):
                before, after = value[:number], value[number + 1 :]
                yield replace(node, **{field: before + after})
                if isinstance(one, Use) and one.is_tolerant and not program.nodes[one.name].is_broken:
                    yield replace(node, **{field: (*before, Use(one.name), *after)})
        # A call that several trees use is one call only by its key.
        elif not (node.is_common and field in {"is_common", "key", "deduplication_key"}):
            yield replace(node, **{field: getattr(Node, field)})
