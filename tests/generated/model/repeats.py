"""Stories in which one key is used again and again, for calls that differ a little, while tasks are cancelled."""

from random import Random

from tests.generated.model.plans import Node, Use
from tests.generated.model.sides import ELSEWHERE, Fault
from tests.generated.model.stories import HOUR, Event, Growth

BETWEEN = (
    *("return", "raise", "wait", "cancel leaf") * 2,
    *("finish in spite", "give up", "cancel running", "cancel user", "call again", "hand off", "report"),
    *("repair upwards", "retry user", "retry twice", "retry causes", "replay", "purge", "crash", "stop"),
)


def story_of_repeats(seed: int, length: int) -> list[Event]:
    """S2.3, S2.23, S6.17, S22.6: return a story about a `key` and a deduplication key."""
    dice = Random(f"repeats {seed}")
    keys = dice.choice((["key"], ["deduplication_key"], ["key", "deduplication_key"]))

    def maybe(chance: float, *values):
        return dice.choice(values) if dice.random() < chance else None

    def node(name: str, *inputs: Use, has_key: bool) -> Node:
        delay, try_for = maybe(0.3, HOUR, 3 * HOUR), maybe(0.3, HOUR, 4 * HOUR)
        return Node(
            name=name,
            type=maybe(0.2, "once") or "function",
            version=maybe(0.4, 2),
            inputs=inputs,
            policy=dice.choice(("cancel", "fail") if inputs else ("cancel", "fail", "run")),
            delay=delay,
            expires_in=maybe(0.3, HOUR, 4 * HOUR),
            try_for=try_for and try_for + (delay or 0 * HOUR),
            most=dice.randint(1, 2),
            wait=dice.choice((0, 3)) * HOUR,
            is_turn_beside=dice.random() < 0.5,
            **{dice.choice(keys): "k1"} if has_key else {},
        )

    def growth() -> Growth:
        uses = [Use("n1", dice.random() < 0.3)] if dice.random() < 0.3 else []
        nodes = [node("n0", *uses, has_key=dice.random() < 0.7), node("n1", has_key=dice.random() < 0.5)]
        return Growth(nodes, maybe(0.2, ("n0", "n1")) or ("n0",), behind=maybe(0.4, 0, 0, 1, 2))

    def event() -> Event:
        way = maybe(0.4, ELSEWHERE, ELSEWHERE, Fault(1, after_commit=dice.random() < 0.5))
        if dice.random() < 0.35:
            return Event("enqueue", growth=growth(), way=way)
        if dice.random() < 0.1:
            return Event("return", growth=growth()._replace(asked=(), returned=(Use("n0"),)))
        return Event(dice.choice(BETWEEN), dice.randrange(6), way=way)

    return [event() for _ in range(length)]
