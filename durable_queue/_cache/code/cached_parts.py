"""How the cache describes values since release 0.10.0.

`Parts` itself gives the digests of 0.9.0. Those are stored in earlier entries and in the records of `run`, so the later
rules are subclasses.
"""

from decimal import Context
from functools import partial
from string.templatelib import Interpolation, Template
from struct import Struct
from typing import Any

from durable_queue._cache.code.definitions import Description
from durable_queue._cache.code.opaque import address_of, source_of
from durable_queue._cache.code.parts import Kind, Parts
from durable_queue._cache.code.scope import Scope
from durable_queue._cache.code.secrets import HIDDEN, secrets_in_environment, without_secret
from durable_queue._cache.code.values import Describer
from durable_queue._cache.code.variables import Variable
from durable_queue._core.util.objects import is_a, loaded

_MOST_KEYS = 100
"""A larger dict holds data and no settings, so its keys are not searched for the names of secrets."""

_LONGEST_LABEL = 10_000

_READ_BY_ATTRIBUTES = {
    Template: ("strings", "interpolations"),
    Interpolation: ("value", "expression", "conversion", "format_spec"),
    Struct: ("format",),
    Context: ("prec", "rounding", "Emin", "Emax", "capitals", "clamp"),
}
"""The attributes that say all about some objects whose other state is a cache or lies in C."""


class CachedScope(Scope):
    """Follows the user's modules through a folder without ``__init__.py`` too."""

    follows_namespaces = True


class _CachedDescriber(Describer):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._images = loaded("PIL.Image.Image")
        self._hidden = loaded("pydantic.types._SecretBase")
        self._secrets = secrets_in_environment()

    def describe(self, value: Any) -> Description:
        label, parts = super().describe(value)
        if isinstance(label, (str, bytes)) and len(label) < _LONGEST_LABEL:
            for secret in self._secrets:
                label = _replaced(label, secret)
        return label, parts

    def content(self, value: Any) -> Description:
        if type(value) is dict and len(value) <= _MOST_KEYS:
            return "mapping", (tuple(value), tuple(map(without_secret, tuple(value), tuple(value.values()))))
        for kind, names in _READ_BY_ATTRIBUTES.items():
            if is_a(value, kind):
                return "attributes", tuple(getattr(value, name) for name in names)
        # An image can be closed, and so would count as a client.
        if is_a(value, self._images) and source_of(value) is None:
            return value.tobytes(), (value.mode, value.size)
        return super().content(value)

    def attributes(self, value: object) -> tuple[Any, ...]:
        if is_a(value, (*self._hidden, *self._images, *_READ_BY_ATTRIBUTES)):
            return ()
        if found := super().attributes(value):
            return tuple((name, without_secret(name, held)) for name, held in found)
        return address_of(value) if self.is_opaque(value) else ()


class CachedParts(Parts):
    """A secret does not count. A client's address does, and so do the values in a t-string."""

    _describer_class = _CachedDescriber
    _scope_class = CachedScope

    def _add_variable(self, kind: Kind, variable: Variable) -> None:
        if name := variable.key or (variable.words and variable.words[-1]):
            read, hide = variable.read_again, partial(without_secret, name)
            variable = variable._replace(
                value=hide(variable.value), read_again=read and (lambda: hide(read()))
            )
        super()._add_variable(kind, variable)


def _replaced(label: str | bytes, secret: str) -> str | bytes:
    if isinstance(label, str):
        return label.replace(secret, HIDDEN)
    return label.replace(secret.encode("utf-8", "surrogatepass"), HIDDEN.encode())
