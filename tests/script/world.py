"""What the functions of these tests do to the outside."""

from tests.helpers.unseen import unseen

calls = []
broken = set()
hooks = {}
_orders = unseen((broken, hooks))


def reset():
    for collection in calls, broken, hooks:
        collection.clear()


def enter(name):
    """Count a call, run its hook, and fail if it is broken."""
    calls.append(name)
    broken, hooks = _orders()
    if name in hooks:
        hooks[name]()
    if name in broken:
        raise ValueError(f"secret text about {name}")


def taken():
    """Return the calls since the last time, sorted."""
    found = sorted(calls)
    calls.clear()
    return found
