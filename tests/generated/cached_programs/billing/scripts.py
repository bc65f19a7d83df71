"""A billing script that is drawn, and the edits that its author makes.

`price` has ``cache=True``. The payment `charge` is uncached. The payment `settle` and the mail `send` have `cache_by`.
The root `bill` sends its own key too.
"""

from itertools import count
from typing import NamedTuple

from tests.generated.cached_programs.billing.outside import EXPLICIT

ROOT = "bill"
GUEST = "guest"
"""The customer for whom `cache_by` returns None."""

_CUSTOMERS = ["ann", "ann", "bob", "bob", "eve", GUEST]

_TEXT = """\
from dataclasses import astuple, dataclass

from durable_queue import TaskContext, task
from tests.generated.cached_programs.billing.outside import outside

RATE = {rate}
HOST = "host {host}"
CAMPAIGN = "campaign {campaign}"


@dataclass
class Row:
    name: str
{columns}

@task(cache=True, retries=0)
def price(order: int) -> int:
    outside().serve("price", str(order))
    return RATE + order % 2


@task(retries=0{place})
def charge(name: str, {cents}: int{defaults}) -> str:
    assert HOST, {remark}
    return outside().serve("charge", name, [{cents}], in_step={charge_has_step})


@task(cache_by=lambda {row}: None if {row}.name == "guest" else {row}.name, version={version}, retries=0)
def settle({row}: Row, {cents}: int{defaults}) -> str:
    assert HOST, {remark}
    by = None if {row}.name == "guest" else ({row}.name, {version})
    return outside().serve("settle", {row}.name, [astuple({row}), {cents}], by=by, in_step={settle_has_step})


@task(cache_by=lambda campaign, {row}: ({row}.name, campaign), version={version}, retries=0{place})
def send({row}: Row, campaign: str, host: str{defaults}) -> None:
    assert HOST, {remark}
    by = {row}.name, campaign, {version}
    outside().serve("send", {row}.name, [astuple({row}), campaign, host], by=by)


@task(retries=0)
def bill(month: int) -> list[str | None]:
    outside().serve("bill", str(month))
    outputs = []
{calls}
    return outputs


if __name__ == "__main__":
    outside().main(bill.bind({month}))
"""


class Item(NamedTuple):
    """A line of the root.

    Attributes:
        order: decides the amount of a payment. Two orders may have the same price.
        is_priced: whether the amount is the output of `price`, or else written out.
        key: its explicit idempotency key.
    """

    function: str
    who: str
    order: int
    is_priced: bool
    is_spawned: bool
    key: str | None = None


class Planned(NamedTuple):
    """A call that the root asks for; `values` and `by` are as in the ledger."""

    item: Item
    values: str
    by: str | None

    @property
    def identity(self):
        """What equal calls have in common (S30.4)."""
        return self.item.function, self.item.who, self.values, self.item.key


class Script:
    """The present state of one script.

    Attributes:
        is_tolerant: whether the root takes its outputs with `output_or`.
        month: the argument of the root.
        with_steps: the functions that send their request in a step.
        pooled: the functions with ``run_in="process"``.
    """

    def __init__(self, chance, *, has_pool):
        self._chance, self._numbers = chance, count(1)
        self._functions = chance.choice([["charge"], ["settle"], ["charge", "settle"]]) * 2 + ["send"]
        self._has_step = {name: chance.random() < 0.4 for name in ("charge", "settle")}
        self._has_step["charge"] &= not has_pool
        self.with_steps = {name for name, has_step in self._has_step.items() if has_step}
        self.pooled = ["charge", "send"] if has_pool else []
        self.is_tolerant, self.month = chance.random() < 0.2, 1
        self._counters = dict.fromkeys(
            ["rate", "host", "campaign", "version", "remark", "names", "columns", "defaults"], 1
        )
        self._items = []
        for _ in range(chance.randint(3, 6)):
            self._add_call()

    def plan(self):
        """Return the calls that the root asks for now."""
        now = self._counters
        version, campaign = now["version"], f"campaign {now['campaign']}"

        def by(item):
            if item.function == "send":
                return repr((item.who, campaign, version))
            return repr((item.who, version)) if item.function == "settle" and item.who != GUEST else None

        def values(item):
            row, cents = (item.who, *[0] * (now["columns"] - 1)), now["rate"] + item.order % 2
            found = {
                "charge": [cents],
                "settle": [row, cents],
                "send": [row, campaign, f"host {now['host']}"],
            }
            return repr(found[item.function])

        return [Planned(item, values(item), by(item)) for item in self._items]

    def text(self):
        now = self._counters
        return _TEXT.format_map(
            now
            | {
                "row": f"row_{now['names']}",
                "cents": f"cents_{now['names']}",
                "columns": "".join(f"    column_{one}: int\n" for one in range(1, now["columns"])),
                "defaults": "".join(
                    f", option_{one}: int = {now['defaults']}" for one in range(1, now["defaults"])
                ),
                "place": ', run_in="process"' * bool(self.pooled),
                "charge_has_step": self._has_step["charge"],
                "settle_has_step": self._has_step["settle"],
                "calls": "\n".join(map(self._line, self._items)),
                "month": self.month,
            }
        )

    def _line(self, item):
        row = f"Row({item.who!r}{', 0' * (self._counters['columns'] - 1)})"
        amount = f"price.bind({item.order}).output" if item.is_priced else f"RATE + {item.order % 2}"
        arguments = {
            "charge": f"{item.who!r}, {amount}",
            "settle": f"{row}, {amount}",
            "send": f"{row}, CAMPAIGN, HOST",
        }
        call = f"{item.function}.bind({arguments[item.function]})"
        if item.key:
            call += f".options(idempotency_key={item.key!r})"
        if item.is_spawned:
            return f"    TaskContext.current().spawn({call})"
        return f"    outputs.append({call}.{'output_or(None)' if self.is_tolerant else 'output'})"

    # Edits

    def edit(self, *, is_new_series):
        """Make one edit, and return its name.

        Args:
            is_new_series: whether the next run has nothing of the last. Otherwise a call of another version would take
                the key of a begun call (S30.17), and the laws would see two payments with one key.
        """
        counters = ["host", "remark", "defaults", "campaign", "names", "names", "columns", "rate"]
        counters += ["version"] * 2 * is_new_series
        edits = [
            self._add_call,
            self._remove_call,
            self._shuffle,
            self._change_source_of_amount,
            self._give_key,
            self._next_month,
        ]
        edit = self._chance.choice([*counters, *edits])
        if callable(edit):
            edit()
            return edit.__name__.replace("_", " ").strip()
        self._counters[edit] += 1
        return f"change {edit}"

    def _add_call(self):
        chance = self._chance
        if self._items and chance.random() < 0.35:
            item = chance.choice(self._items)._replace(key=None)
        else:
            is_spawned = chance.random() < 0.15 and not self.is_tolerant
            function, who = chance.choice(self._functions), chance.choice(_CUSTOMERS)
            item = Item(function, who, chance.randrange(4), chance.random() < 0.6, is_spawned)
        self._items.insert(chance.randint(0, len(self._items)), item)

    def _remove_call(self):
        if len(self._items) > 2:
            self._items.remove(self._chance.choice(self._items))

    def _shuffle(self):
        self._chance.shuffle(self._items)

    def _change_source_of_amount(self):
        self._items = [one._replace(is_priced=not one.is_priced) for one in self._items]

    def _give_key(self):
        index = self._chance.randrange(len(self._items))
        if (item := self._items[index]).function == "charge":
            self._items[index] = item._replace(key=f"{EXPLICIT} {next(self._numbers)}")

    def _next_month(self):
        self.month += 1
