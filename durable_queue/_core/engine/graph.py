"""`TaskGraph`: named tasks and their dependencies, to be enqueued as a whole."""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Any, Unpack

import attrs

from durable_queue._core.engine.drafting import Node
from durable_queue._core.functions.calls import Call
from durable_queue._core.functions.enqueue_options import EnqueueOptions, NodeOptions, known_options
from durable_queue._core.util.checks import AUTOMATIC, check_name
from durable_queue._core.values.codec import Task


class TaskGraph:
    """Named tasks and what they depend on, to be handed to `DurableQueue.enqueue_graph` as a whole.

    Nothing is stored by building a graph. The same graph can be submitted again; without a key that makes new tasks.
    """

    def __init__(self) -> None:
        self._nodes: dict[str, Node] = {}

    def add(self, task: Task | Call[Any], *, name: str | None = None, **options: Unpack[NodeOptions]) -> str:
        """Add a task.

        Args:
            task: a call of a registered function, or an instance of a registered class.
            name: the name by which other nodes depend on this one. It is also the `name` of the task's record. By
                default the node is called ``#1``, ``#2`` and so on, and its record has no name.
            options: the options of `DurableQueue.enqueue`, except `replace` and `max_delay`. `depends_on` takes names
                of this graph, also of nodes that are added later, and ids of stored tasks; at submit a name of the
                graph goes before an id.

        Returns:
            The node's name.

        Raises:
            TypeError: an option is not known, or `depends_on` is not a list of strings.
            ValueError: the name is taken, is not usable text, or starts with ``#``.
        """
        known = known_options({**options, "name": name}, EnqueueOptions, is_in_graph=True)
        if name is None:
            name = f"{AUTOMATIC}{len(self._nodes) + 1}"
        elif check_name(name, "name").startswith(AUTOMATIC):
            raise ValueError(f"names that start with {AUTOMATIC!r} are the automatic ones; choose another")
        if name in self._nodes:
            raise ValueError(f"the graph has a node named {name!r} already")
        self._nodes[name] = Node.of(name, task, known)
        return name

    def __len__(self) -> int:
        return len(self._nodes)

    def __repr__(self) -> str:
        return f"TaskGraph({len(self._nodes)} nodes)"

    @property
    def nodes(self) -> tuple[Node, ...]:
        """The nodes in order of add."""
        return tuple(self._nodes.values())


def graph_nodes(graph: TaskGraph, key: str | None, group: str | None) -> Sequence[Node]:
    """Return the nodes of `enqueue_graph`."""
    if not isinstance(graph, TaskGraph):
        raise TypeError(f"enqueue_graph takes a TaskGraph, not {graph.__class__.__name__}")
    nodes: Sequence[Node] = graph.nodes
    if group is not None:
        check_name(group, "group")
        nodes = [
            attrs.evolve(node, options=node.options | {"group": group})
            if node.options.get("group") is None
            else node
            for node in nodes
        ]
    if key is not None:
        check_name(key, "key")
        nodes = [attrs.evolve(node, id=_keyed_id(key, node)) for node in nodes]
    return nodes


def _keyed_id(key: str, node: Node) -> str:
    """Return the id that every program, and every release, makes for a node of a graph with a key (S2.13)."""
    if node.name.startswith(AUTOMATIC):
        raise ValueError(
            f"a graph with a key needs a name for each node, to make its id from; {node.name} has none"
        )
    for option in "key", "deduplication_key":
        if node.options.get(option) is not None:
            raise ValueError(
                f"the key of a graph fixes its ids, so its nodes cannot have a {option}; drop one"
            )
    return blake2b(f"{key}\0{node.name}".encode(), digest_size=16).hexdigest()
