"""What the functions of these tests do to the outside. It is another module, so the cache does not look at it."""

calls = []
broken = set()
hooks = {}


def reset():
    for collection in calls, broken, hooks:
        collection.clear()


def enter(name):
    """Count a call, run its hook, and fail if it is broken."""
    calls.append(name)
    if name in hooks:
        hooks[name]()
    if name in broken:
        raise ValueError(f"secret text about {name}")


def taken():
    """Return the calls since the last time, sorted."""
    found = sorted(calls)
    calls.clear()
    return found
