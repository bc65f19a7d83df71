"""`@task` on a method: `bind` has to know the instance that the method was taken from.

A bound method forwards each attribute to its function, and a function does not learn the instance. So the class holds a
descriptor instead, which makes a bound method around an object that knows the instance.
"""

from __future__ import annotations

from types import MethodType
from typing import Any

from durable_queue.calls import Declaration, MethodDeclaration

_OWN = frozenset({"_decorated", "_without_self", "_instance", "bind", "__get__", "__reduce_ex__"})


class TaskMethod:
    """Stands for the task function of a method, in its class or for one instance.

    It shows every attribute of that function, even its `__class__`. So `inspect`, other decorators and the metaclass
    of pydantic treat it as they treat the function.
    """

    __slots__ = ("_decorated", "_instance", "_without_self")

    def __init__(
        self, decorated: Any, without_self: Declaration | None = None, instance: object = None
    ) -> None:
        if without_self is None:
            declaration = decorated.bind
            without_self = Declaration(MethodType(declaration.function, self), decorated, declaration.options)
        for name, value in (
            ("_decorated", decorated),
            ("_without_self", without_self),
            ("_instance", instance),
        ):
            object.__setattr__(self, name, value)

    def __getattribute__(self, name: str) -> Any:
        if name in _OWN:
            return object.__getattribute__(self, name)
        return getattr(object.__getattribute__(self, "_decorated"), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._decorated, name, value)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._decorated(*args, **kwargs)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self._decorated
        return MethodType(TaskMethod(self._decorated, self._without_self, instance), instance)

    @property
    def bind(self) -> Any:
        """The declaration for the instance; without one, that of the function."""
        declaration, instance = self._decorated.bind, self._instance
        if instance is None:
            return declaration
        return MethodDeclaration(
            self._without_self, MethodType(declaration.function, instance), MethodType(self, instance)
        )

    def __eq__(self, other: object) -> bool:
        return type(other) is TaskMethod and self._decorated is other._decorated

    def __hash__(self) -> int:
        return hash(self._decorated)

    def __reduce_ex__(self, _: object) -> tuple[Any, ...]:
        # Dask copies the classes of a script.
        return TaskMethod, (self._decorated,)
