"""Programs of task functions, drawn by dice, and what they give as plain calls."""

from collections.abc import Iterable
from dataclasses import dataclass, fields, replace
from random import Random
from typing import NamedTuple

GROUPS = ("g1", "g2")
"""The groups that a story holds and cancels."""

DELAY = 60
DEFAULT = "default"


class Use(NamedTuple):
    """The output of a call; a tolerant one is taken with `output_or`."""

    name: str
    is_tolerant: bool = False

    def __repr__(self) -> str:
        return f"{self.name}.output_or()" if self.is_tolerant else self.name


@dataclass(frozen=True)
class Node:
    """A call. It is a leaf unless its handler returns outputs.

    Attributes:
        inputs: the outputs among its arguments.
        returns: the outputs that its handler returns.
        spawns: the calls that its handler spawns.
        is_common: whether several trees may use it. It then has a key of some kind.
        key: its `key`.
        deduplication_key: its `deduplication_key`.
        follows_changes: whether it has ``deduplicate_running=False``.
        group: a group that it is put into by name.
        delay: seconds; given to `enqueue` or `spawn` for a root, and otherwise to `options`.
        failures: how often its handler fails before it works.
        is_broken: whether its handler always fails.
        when_cancelled: whether its handler "goes on", "raises" or "gives up" by returning a part of its result.
        lingers: whether its handler takes one more step to end after its coroutine was cancelled.
        is_cached: whether its function has ``cache=True`` or `cache_by`.
        has_entry: whether such a call was made once before the story, so that it is a hit.
    """

    inputs: tuple[Use, ...] = ()
    returns: tuple[Use, ...] = ()
    spawns: tuple[str, ...] = ()
    is_common: bool = False
    key: str | None = None
    deduplication_key: str | None = None
    follows_changes: bool = False
    group: str | None = None
    delay: int | None = None
    failures: int = 0
    is_broken: bool = False
    when_cancelled: str = "goes on"
    lingers: bool = False
    is_cached: bool = False
    has_entry: bool = False

    @property
    def uses(self) -> tuple[Use, ...]:
        return self.inputs + self.returns

    @property
    def has_key(self) -> bool:
        return bool(self.key or self.deduplication_key)

    def given(self) -> dict[str, object]:
        """Return the fields that differ from their defaults."""
        return {one.name: value for one in fields(self) if (value := getattr(self, one.name)) != one.default}


@dataclass(frozen=True)
class Program:
    """Calls by name, and the names of those that a story may enqueue.

    Attributes:
        has_cache_by: whether the function of the cached calls has `cache_by`, or else ``cache=True``.
    """

    nodes: dict[str, Node]
    roots: tuple[str, ...]
    has_cache_by: bool = False

    def __str__(self) -> str:
        return "\n".join(
            f"{name}: {', '.join(f'{field}={value!r}' for field, value in self.nodes[name].given().items())}"
            for name in sorted(self.below(self.roots, spawns=True))
        )

    @property
    def has_cache(self) -> bool:
        return any(node.is_cached for node in self.nodes.values())

    def plain_result(self, name: str) -> object:
        """Return what a call gives without a queue, once its passing failures are over."""

        def values(uses: Iterable[Use]) -> list[object]:
            return [
                DEFAULT if self.nodes[use.name].is_broken else self.plain_result(use.name) for use in uses
            ]

        node = self.nodes[name]
        return [name, *values(node.inputs), *values(node.returns)]

    def with_cache(self, seed: int) -> "Program":
        """Return the same program with some cached calls, parents and spawners among them."""
        dice = Random(f"cache {seed}")
        share_of_cached, share_with_entry = dice.choice((0.4, 1)), dice.choice((0, 0.5, 1))
        nodes = dict(self.nodes)
        for name, node in self.nodes.items():
            if dice.random() < share_of_cached:
                is_plain = not (node.returns or node.spawns or node.is_broken)
                has_entry = is_plain and dice.random() < share_with_entry
                nodes[name] = replace(node, is_cached=True, has_entry=has_entry)
        # Only tasks of one function share a key, and a successor has that of its spawner.
        for name, node in nodes.items():
            if node.deduplication_key:
                nodes[name] = replace(node, is_cached=nodes[node.deduplication_key].is_cached)
        return replace(self, nodes=nodes, has_cache_by=dice.random() < 0.5)

    def below(self, names: Iterable[str], *, spawns: bool = False) -> set[str]:
        """Return these calls and all that they need, or also spawn, at any depth."""
        found, left = set(), list(names)
        while left:
            if (name := left.pop()) not in found:
                found.add(name)
                left += [use.name for use in self.nodes[name].uses]
                left += self.nodes[name].spawns if spawns else ()
        return found

    def only_for(self, root: str) -> set[str]:
        """Return the calls of a root that nothing else can ask for: none has a key, or is needed by one that has."""
        if self.nodes[root].is_common or self.nodes[root].deduplication_key:
            return set()
        needed = self.below([root])
        return needed - self.below(name for name in needed - {root} if self.nodes[name].has_key)


def draw_program(seed: int) -> Program:
    """Return a program; each has a mood of its own, so that some are full of keys and others have none."""
    return _Dice(f"program {seed}").program()


class _Dice(Random):
    def program(self) -> Program:
        self._keys, self._defaults, self._groups, self._extras = self.choices((0, 0.15, 0.3, 0.6), k=4)
        self._nodes: dict[str, Node] = {}
        self._common: list[str] = []
        for _ in range(self.randint(1, 3) if self._keys else 0):
            name = self._call(self.randint(0, 1), [])
            self._give_key(name, is_common=True)
            self._common.append(name)
        roots = [self._root() for _ in range(self.randint(1, 3))]
        roots += [name for name in self._common if self._chance(0.2)]
        return self._with_setbacks(Program(self._nodes, tuple(roots)))

    def _root(self) -> str:
        name = self._call(self.randint(1, 3), [])
        if self._chance(self._keys * 1.3):
            self._give_key(name)
        if self._nodes[name].deduplication_key and self._chance(0.4):
            successor = self._call(0, [])
            self._change(successor, deduplication_key=name)
            self._change(name, spawns=(*self._nodes[name].spawns, successor))
        return name

    def _call(self, depth: int, siblings: list[str]) -> str:
        """Add a call; `siblings` are the calls of the same enqueue or handler, whose outputs it may take too."""
        shape = self.choice(("inputs", "inputs", "returns", "returns", "both")) if depth else "leaf"
        node = Node(
            inputs=self._uses(depth, siblings) if shape in {"inputs", "both"} else (),
            returns=self._uses(depth, []) if shape in {"returns", "both"} else (),
            spawns=(self._call(self.randint(0, 1), []),) if self._chance(self._extras / 5) else (),
            delay=DELAY if self._chance(self._extras / 3) else None,
            when_cancelled=self.choice(("goes on", "raises", "gives up")),
            lingers=self._chance(0.3),
        )
        self._nodes[name := f"n{len(self._nodes):02}"] = node
        return name

    def _uses(self, depth: int, siblings: list[str]) -> tuple[Use, ...]:
        uses = []
        for _ in range(self.choice((1, 2, 2, 3))):
            if self._common and self._chance(self._keys):
                name = self.choice(self._common)
            elif siblings and self._chance(0.2):
                name = self.choice(siblings)
            else:
                siblings.append(name := self._call(self.randrange(depth), siblings))
                if self._chance(self._keys / 3):
                    self._give_key(name)
            uses.append(Use(name, self._chance(self._defaults)))
        return tuple(uses)

    def _give_key(self, name: str, *, is_common: bool = False) -> None:
        if self._chance(0.5):
            self._change(name, is_common=is_common, key=name)
        else:
            self._change(name, is_common=is_common, deduplication_key=name, follows_changes=self._chance(0.3))

    def _with_setbacks(self, program: Program) -> Program:
        """Add failures and groups so that the result stays unique.

        A default rightly stands in for a task that failed, or was cancelled by its id or by a group that it was put
        into. So below `output_or` a call either always fails or never does, and no story can name it.
        """
        nameable = set(program.roots) | {name for node in self._nodes.values() for name in node.spawns}
        for name, node in self._nodes.items():
            inputs, returns = (
                tuple(Use(use.name) if program.below([use.name]) & nameable else use for use in uses)
                for uses in (node.inputs, node.returns)
            )
            self._change(name, inputs=inputs, returns=returns)
        uses = [use for node in self._nodes.values() for use in node.uses]
        tolerated = program.below(use.name for use in uses if use.is_tolerant)
        for name, node in self._nodes.items():
            if name not in tolerated:
                has_group = self._chance(0.7 if name in program.roots else self._groups / 2)
                failures = self.randint(1, 2) if self._chance(self._extras / 2 + 0.05) else 0
                self._change(name, group=self.choice(GROUPS) if has_group else None, failures=failures)
            elif Use(name) not in uses and not node.uses and not node.spawns and self._chance(0.2):
                self._change(name, is_broken=True)
            elif self._chance(self._groups / 3):
                self._change(name, group="aside")
        return program

    def _change(self, name: str, **changes) -> None:
        self._nodes[name] = replace(self._nodes[name], **changes)

    def _chance(self, chance: float) -> bool:
        return self.random() < chance
