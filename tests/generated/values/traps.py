"""What a stored text may name, and the library must never call. Each notes its call in `sprung`."""

from dataclasses import dataclass
lazy import tabnanny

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


# An alias, because `dataclass` itself would import the module for an annotation.
type Later = tabnanny.NannyNag


@dataclass
class WithLazy:
    content: Later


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
        *("WithPlain", "WithLazy", "tabnanny", "tabnanny.check"),
    )
)
