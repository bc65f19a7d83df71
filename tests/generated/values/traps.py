"""What a stored text may name, and the library must never call. Each notes its call in `sprung`."""

from dataclasses import dataclass
lazy import tabnanny  # noqa: F401 - a tag names it

sprung = []


def function(*_, **__):
    sprung.append("a function")


def __getattr__(name):
    if name == "on_demand":
        sprung.append("the __getattr__ of a module")
    raise AttributeError(name)


class Plain:
    def __init__(self, *_, **__):
        sprung.append("the constructor of a plain class")


class Mapped(dict):
    def __init__(self, *_, **__):
        sprung.append("the constructor of a subclass of dict")


class Listed(list):
    def __init__(self, *_, **__):
        sprung.append("the constructor of a subclass of list")


class _Active:
    def __call__(self, *_, **__):
        sprung.append("an instance")

    def __get__(self, *_):
        sprung.append("a descriptor")

    def __getattr__(self, name):
        if name == "member":
            sprung.append("the __getattr__ of an instance")
        raise AttributeError(name)


instance = _Active()


class Holder:
    described = instance


@dataclass
class WithPlain:
    content: Plain


NAMES = tuple(
    f"{__name__}:{path}"
    for path in (
        *(
            "function",
            "on_demand",
            "Plain",
            "Mapped",
            "Listed",
            "instance",
            "instance.member",
            "Holder.described",
        ),
        *("WithPlain", "tabnanny", "tabnanny.check"),
    )
)
