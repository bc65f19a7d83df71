"""A script that pays and sends mails, and a story of four runs in which answers get lost.

Each function writes the name of its call and its idempotency key to the file `calls`.
A mail has no key and gives its name instead. The file `lost` has the names of
the calls that then fail, and `left out` those that the root does not ask for.
"""

from pathlib import Path

from durable_queue import TaskContext, task
from tests.stress.torture.script import note

ROOT = "root"
_UNLUCKY = ["charge twice", "charge twice", "charge once", "charge in a step", "settle"]
PAYMENTS = ["charge early", *_UNLUCKY]
MAILS = ["mail a", "mail b", "mail c"]
ONCE_FOR_ALL_RUNS = {"settle", *MAILS}
"""The calls with `cache_by`."""


def names_in(file: str) -> list[str]:
    return Path(file).read_text().splitlines()


def request(name: str, key: str) -> str:
    note(f"{name}: {key}")
    if name in names_in("lost"):
        raise TimeoutError("the answer was lost")
    return name


@task
def root(name: str) -> list[str]:
    request(name, TaskContext.current().idempotency_key)
    cents = price.bind("price").output
    functions = {"charge in a step": charge_in_step, "settle": settle}
    payments = [
        functions.get(one, charge).bind(one, cents).output
        for one in PAYMENTS
        if one not in names_in("left out")
    ]
    return [*(mail.bind(one, Path("host").read_text()).output for one in MAILS), *payments]


@task(cache=True)
def price(name: str) -> int:
    return 100 * len(name)


@task(retries=0)
def charge(name: str, cents: int) -> str:
    return request(name, TaskContext.current().idempotency_key)


@task(retries=0)
async def charge_in_step(name: str, cents: int) -> str:
    context = TaskContext.current()
    return await context.step("charge", request, name, context.step_key("charge"))


@task(cache_by=lambda name: name, retries=0)
def settle(name: str, cents: int) -> str:
    return request(name, TaskContext.current().idempotency_key)


@task(cache_by=lambda name: name, retries=0)
def mail(name: str, host: str) -> str:
    return request(name, name)


def _files(host: str, lost: list[str], left_out: str = "") -> dict[str, str]:
    return {"host": host, "lost": "\n".join(lost), "left out": left_out}


FIRST = _files("first", [*_UNLUCKY, "mail b", "mail c"])
"""The files of the first run, which leaves keys to keep, a settled payment and a completed mail."""

STORY = {
    # The key of the call that is left out has to outlast this start.
    "failing-again": _files("second", [*_UNLUCKY, "mail c"], left_out="charge once"),
    "returning": _files("third", []),
    "after-a-return": _files("fourth", []),
}
"""The files of the runs that are killed."""
