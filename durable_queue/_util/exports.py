"""Public names of classes that are defined in private modules."""

import sys
from collections.abc import Callable


def set_module(module: str, *classes: type) -> None:
    """Make reprs, tracebacks and pickles name the public module, so that the private one can move.

    String annotations in the body of such a class would be looked up in the public module, so it must have none.
    The price is that `inspect.getsource` does not find the class; it finds its methods.
    """
    for one in classes:
        one.__module__ = module


def former_names(module: str, *names: str) -> Callable[[str], object]:
    """Return the `__getattr__` of a module that used to import these names of the package, and now loads them late."""

    def look_up(name: str) -> object:
        if name not in names:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return getattr(sys.modules["durable_queue"], name)

    return look_up
