"""A call that has begun keeps its idempotency key at the next start."""

from contextlib import nullcontext

import pytest

from durable_queue import TaskContext, TaskFailedError, run, task
from durable_queue.encryption import Keys, new_key
from tests.script import world

seen = []
prices = {}


@pytest.fixture(autouse=True)
def _empty():
    seen.clear()
    prices.clear()


@task(cache=True)
def price(order: int) -> int:
    world.enter("price")
    return 500 * order


def pay(cents):
    context = TaskContext.current()
    seen.append((cents, context.idempotency_key, context.step_key("card")))
    world.enter("charge")
    return cents


@task
def charge(cents: int) -> int:
    return pay(cents)


@task(cache_by=lambda cents: cents)
def charge_once(cents: int) -> int:
    return pay(cents)


@task(cache=True)
def quote(cents: int) -> int:
    return pay(cents)


@task
def note() -> None:
    world.enter("note")


@task
def bill(function: str = "charge", key: str | None = None) -> list[int | None]:
    """Make a cached call, and a payment for each of `prices`."""
    world.enter("bill")
    pays = {"charge": charge, "charge_once": charge_once, "quote": quote}[function]
    amounts = prices.get("cents") or [price.bind(1).output]
    calls = [pays.bind(one).options(idempotency_key=prices.get("key", key)).output for one in amounts]
    return [price.bind(2).output, *calls]


def keys_of(store, *broken, call=None, **options):
    """Run once, and return the keys that the payments have seen."""
    world.broken.update(broken)
    with pytest.raises(TaskFailedError) if broken else nullcontext():
        run(call or bill.bind(), store, **options)
    world.broken.clear()
    found = list(seen)
    seen.clear()
    return found


@pytest.mark.parametrize("function", ["charge", "charge_once"])
def test_a_payment_keeps_its_keys_until_the_run_has_returned(store, function):
    """S30.17."""
    call = bill.bind(function)
    [first] = keys_of(store, "charge", call=call)

    assert keys_of(store, "charge", call=call) == [first]
    assert keys_of(store, "bill", call=call) == []
    assert keys_of(store, call=call) == [first]
    assert world.calls.count("bill") == 4
    assert first not in keys_of(store, call=call)


def test_a_value_and_an_output_that_gives_it_are_equal(store):
    """S30.17."""
    first = keys_of(store, "charge")
    prices["cents"] = [500]

    assert keys_of(store) == first


def test_equal_payments_take_the_keys_in_order_and_others_get_new_ones(store):
    """S30.17."""
    prices["cents"] = [5, 5, 7]
    one, two, seven = keys_of(store, "charge")
    prices["cents"] = [8, 5, 5, 5]

    eight, *fives = keys_of(store, "charge")
    prices["cents"] = [7, 5, 5, 5]

    assert fives[:2] == [one, two]
    assert len({key for _, key, _ in [one, two, seven, eight, fives[2]]}) == 5
    assert keys_of(store) == [seven, *fives]


def test_a_call_that_had_not_started_passes_no_key_on(store):
    """S30.17: the one payment that is left has to get the key which the service has seen."""
    prices["cents"] = [price.bind(3).output, 1500]
    started = keys_of(store, "charge", "price")
    prices["cents"] = [1500]

    assert keys_of(store) == started


NEW_KEYS = (
    "1 call of charge_once had started and not completed, and no later call gets the same idempotency key"
)


@task
def tolerant(function: str, key: str | None = None) -> int | None:
    pays = {"charge_once": charge_once, "note": note}[function]
    call = pays.bind(5) if pays is charge_once else pays.bind()
    return call.options(idempotency_key=key).output_or(0)


@pytest.mark.parametrize(
    ("call", "is_said"),
    [
        (tolerant.bind("charge_once"), True),
        (tolerant.bind("charge_once", "mine"), False),
        (tolerant.bind("note"), False),
    ],
    ids=["payment", "own key", "no key"],
)
def test_a_run_that_returns_without_a_payment_says_that_its_key_is_lost(store, capsys, call, is_said):
    """S30.19."""
    world.broken.update(["charge", "note"])

    run(call, store)

    assert ("idempotency key" in (said := capsys.readouterr().err)) == is_said
    assert (NEW_KEYS in said) == is_said


@pytest.mark.parametrize(("cents", "is_said"), [(5, False), (7, True)])
def test_a_run_says_so_if_no_call_has_taken_a_kept_key(store, capsys, cents, is_said):
    """S30.19."""
    prices["cents"] = [5]
    keys_of(store, "charge", call=bill.bind("charge_once"))
    prices["cents"] = [cents]

    keys_of(store, call=bill.bind("charge_once"))

    assert (NEW_KEYS in capsys.readouterr().err) == is_said


TRANSFERS = """
@task
def transfer({0}: str, {1}: str) -> None:
    world.calls.append(({0}, {1}, TaskContext.current().idempotency_key))
    raise ConnectionError

@task
def f() -> list[None]:
    return [transfer.bind(*pair).output for pair in {2!r}]
"""


def test_a_renamed_parameter_keeps_the_key_and_swapped_values_do_not(edited):
    """S30.4, S30.17."""
    for names, pairs in [
        (("source", "target"), [("ada", "bob")]),
        (("source", "target"), [("bob", "ada"), ("eve", "joe")]),
        (("source", "beneficiary"), [("eve", "joe")]),
    ]:
        with pytest.raises(TaskFailedError):
            edited(TRANSFERS.format(*names, pairs))

    first, swapped, second, renamed = world.calls
    assert (first[2] != swapped[2], renamed) == (True, second)


def test_a_parameter_that_keeps_its_name_still_tells_calls_apart(edited):
    """S30.17: also if the key has been kept once before."""
    for names, pairs in [
        (("source", "target"), [("ada", "bob")]),
        (("source", "target"), [("ada", "bob"), ("eve", "joe")]),
        (("payer", "target"), [("bob", "ada"), ("ada", "bob")]),
    ]:
        with pytest.raises(TaskFailedError):
            edited(TRANSFERS.format(*names, pairs))

    first, *_, swapped, renamed = world.calls
    assert (first[2] != swapped[2], renamed) == (True, first)


def test_a_key_of_the_users_own_gets_no_line_or_warning(edited):
    """S30.19, S30.20."""
    source = """
@dataclasses.dataclass
class Order:
    idempotency_key: str

def idempotency_key(order):
    return order.idempotency_key

@task
def charge(order: Order) -> None:
    raise ConnectionError(idempotency_key(order))

@task
def f() -> None:
    return charge.bind(Order(idempotency_key(Order("a")))).output_or(None)
"""

    said = edited(source)

    assert "idempotency key" not in str(said.lines + said.warnings)


@task
def bill_rows() -> list[int]:
    rows = enumerate(prices["cents"])
    return [price.bind(2).output, *(charge.bind(one).options(key=f"row {n}").output for n, one in rows)]


def test_the_id_of_a_call_with_a_key_is_not_passed_on(store):
    """S30.17: a row is inserted, so the call that takes its place has that id, and two payments would share it."""
    prices["cents"] = [5]
    keys_of(store, "charge", call=bill_rows.bind())
    prices["cents"] = [7, 5]

    assert len({key for _, key, _ in keys_of(store, call=bill_rows.bind())}) == 2


def test_an_explicit_key_wins(store):
    """S30.17."""
    keys_of(store, "charge")
    prices["key"] = "order 1"

    assert [key for _, key, _ in keys_of(store)] == ["order 1"]


def test_another_run_gives_new_keys_and_says_so(store, capsys):
    """S30.5, S30.19."""
    [first] = keys_of(store, "charge", call=bill.bind("charge_once"))
    [again] = keys_of(store, call=bill.bind("charge"))

    assert first[1] != again[1]
    assert NEW_KEYS in capsys.readouterr().err


def test_fresh_gives_new_keys(store):
    """S30.17."""
    [first] = keys_of(store, "charge")
    [again] = keys_of(store, fresh=True)

    assert first[1] != again[1]


def test_a_cached_call_gets_a_new_key(store):
    """S30.17: its code may have been edited, and a service would give the old answer for the old key."""
    [first] = keys_of(store, "charge", call=bill.bind("quote"))
    [again] = keys_of(store, call=bill.bind("quote"))

    assert first[1] != again[1]


def test_the_root_has_one_key_in_every_run_and_is_warned_of_that(store, caplog):
    """S30.20: programs rely on that key, so it stays."""
    runs = [(charge.bind(5), {}), (charge.bind(7), {}), (charge.bind(7), {"fresh": True})]

    assert len({keys_of(store, call=call, **options)[0][1] for call, options in runs}) == 1
    assert caplog.text.count("'charge' uses its idempotency key, but the root of run has the same key") == 3


def test_a_root_with_its_own_key_or_with_a_payment_as_its_child_gets_no_warning(store, caplog):
    """S30.20."""
    assert keys_of(store, call=charge.bind(7).options(idempotency_key="mine"))[0][1] == "mine"
    keys_of(store)

    assert caplog.messages == []


def test_the_keys_outlast_a_crash_between_the_last_start_and_the_new_root(store, monkeypatch):
    """S30.17."""
    encryption = Keys([new_key()])
    first = keys_of(store, "charge", encryption=encryption)

    def crash(*_, **__):
        raise SystemExit

    with monkeypatch.context() as patched:
        patched.setattr("durable_queue._script.internals.ScriptQueue.enqueue", crash)
        for _ in range(2):
            with pytest.raises(SystemExit):
                run(bill.bind(), store, encryption=encryption)

    assert keys_of(store, encryption=encryption) == first
