"""How the cache describes values since release 0.10.0.

`Parts` itself gives the digests of 0.9.0. Those are stored in earlier entries and in the records of `run`, so the later
rules are subclasses.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from durable_queue._cache.code.definitions import Description
from durable_queue._cache.code.opaque import settings_of
from durable_queue._cache.code.parts import Kind, Parts
from durable_queue._cache.code.readers import loaded_readers
from durable_queue._cache.code.scope import ABSENT, Scope
from durable_queue._cache.code.secrets import HIDDEN, secrets_in_environment, without_secret
from durable_queue._cache.code.values import Describer
from durable_queue._cache.code.variables import Variable
from durable_queue._core.util.objects import is_a

_MOST_KEYS = 100
"""A larger dict holds data and no settings, so its keys are not searched for the names of secrets."""

_LONGEST_LABEL = 10_000


class _CachedScope(Scope):
    follows_namespaces = True


class _CachedDescriber(Describer):
    def __init__(self, scope: Scope, order: Callable[[object], bytes]) -> None:
        super().__init__(scope, order)
        self._readers = loaded_readers()
        self._readable = tuple(kind for kind, _ in self._readers)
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
        if is_a(value, self._readable):
            return "read", next(read(value) for kind, read in self._readers if is_a(value, kind))
        return super().content(value)

    def attributes(self, value: object) -> tuple[Any, ...]:
        if is_a(value, self._readable):
            return ()
        found = super().attributes(value) or (settings_of(value) if self.is_opaque(value) else ())
        if blanks := self._scope.blank_attributes:
            found = tuple((name, blanks.get((id(value), name), held)) for name, held in found)
        return tuple((name, without_secret(name, held)) for name, held in found if held is not ABSENT)


class CachedParts(Parts):
    """A secret does not count. A client's address does, and so do the objects that `readers` knows."""

    scope_class = _CachedScope
    _describer_class = _CachedDescriber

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
