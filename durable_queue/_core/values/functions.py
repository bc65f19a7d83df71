"""From the arguments and results of a task function to JSON text and back, by its annotations."""

import inspect
from collections.abc import Callable, Mapping
from functools import lru_cache
from types import SimpleNamespace
from typing import Any, get_origin, get_type_hints

from durable_queue._core.errors import PayloadError
from durable_queue._core.model.facts import Facts, facts_at, has_fact, put_facts
from durable_queue._core.util import json_text
from durable_queue._core.util.checks import DEFINE_TYPES
from durable_queue._core.util.json_text import JsonText
from durable_queue._core.util.signatures import (
    BY_NAME,
    CallForm,
    annotated_function,
    batched_of,
    read_annotation,
    stored_var_keyword,
)
from durable_queue._core.values.codec import ClassCodec, annotation_advice, array_advice
from durable_queue._core.values.hooks import mismatch
from durable_queue._core.values.values import OF_OUTPUTS, ReturnsOf, ValueCodecs, codec_of

_IS_NO_TYPE = (
    "that is no type. Annotations are read late, so rename any variable or method that reuses its name"
)


class FunctionCodec:
    """Turns the arguments and results of one function into JSON text and back.

    Only the arguments that a call gives are stored. So a parameter that has a default may have any annotation, and
    only a call that gives it is refused if that annotation cannot be stored. It is not evaluated before such a call.

    Attributes:
        returns: the type of the result.

    Raises:
        TypeError: the annotation of the result or of a required parameter cannot be resolved or stored.
    """

    def __init__(
        self, codecs: ValueCodecs, function: Callable[..., Any], signature: inspect.Signature
    ) -> None:
        self._codecs = codecs
        self._function = function
        batched = batched_of(function)
        self._lists = () if batched is None else (batched.parameter, "return")
        self._parameters = parameters = signature.parameters
        self._var_keyword = next(
            (name for name, one in parameters.items() if one.kind is one.VAR_KEYWORD), None
        )
        self._required = frozenset(
            name
            for name, one in parameters.items()
            if one.default is one.empty and one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        )
        self._types = {name: self._storable_type(name) for name in parameters if name in self._required}
        self.returns = self._storable_type("return")
        self._result = codecs.of(self.returns)
        self._for_names = lru_cache(256)(self._make_codec)

    def _storable_type(self, name: str) -> Any:
        function = self._function
        hint = annotation_of(function, name)
        if batched := batched_of(function):
            hint = batched.annotation_for_one(name, hint)
        if name in self._parameters and self._parameters[name].kind is inspect.Parameter.VAR_POSITIONAL:
            hint = tuple[hint, ...]  # type: ignore[valid-type]
        elif name == self._var_keyword:
            hint = dict[str, hint]  # type: ignore[valid-type]
        try:
            self._codecs.of(hint)
        except TypeError as error:
            part = "the result" if name == "return" else f"the parameter {name!r}"
            if advice := array_advice(error):
                # The causes would fill the screen with the frames of cattrs.
                raise TypeError(f"{part} of {_name_of(function)} cannot be stored: {advice}") from None
            is_type = isinstance(hint, type) or get_origin(hint) or type(hint).__module__.startswith("typing")
            advice = annotation_advice(error) if is_type else _IS_NO_TYPE
            raise TypeError(f"{part} of {_name_of(function)}: {error}; {advice}") from error
        return hint

    def return_annotation(self) -> Any:
        """Return the type of the result as the function declares it, for a message. A batched one declares a list."""
        kind = self.returns
        return list[kind] if "return" in self._lists else kind  # type: ignore[valid-type]

    def type_of(self, name: str) -> Any:
        """Return the type of an argument: a tuple for ``*args``, and a dict for ``**kwargs``.

        Raises:
            PayloadError: the function has no such parameter, or its type cannot be stored.
        """
        if name not in self._types:
            if name not in self._parameters:
                raise PayloadError("is not a parameter of the registered function", f"$.{name}")
            try:
                self._types[name] = self._storable_type(name)
            except TypeError as error:
                raise PayloadError(str(error), f"$.{name}") from None
        return self._types[name]

    def _make_codec(self, names: frozenset[str]) -> ClassCodec[Any]:
        return codec_of(self._codecs.converter, {name: self.type_of(name) for name in sorted(names)})

    def write(self, arguments: Mapping[str, Any]) -> tuple[JsonText, Facts]:
        """Return the payload of some arguments and the facts about it; PayloadError if one does not fit its type."""
        codec = self._for_names(frozenset(arguments))
        return codec.write(codec.task_class(**arguments))

    def fit_in_place(self, data: Any, facts: Facts, form: CallForm | None) -> list[str]:
        """Fit a payload and its facts to today's parameters, and return the names of the arguments that have none.

        The function may have changed since the call was stored. A keyword goes where it would go in a plain call: to
        the parameter of its name, or else to ``**kwargs``.
        """
        if type(data) is not dict:
            raise PayloadError(str(mismatch("an object", data)))
        if self._var_keyword is None and data.keys() <= self._parameters.keys():
            return []
        keywords: dict[str, tuple[object, Facts]] = {}
        for holder in dict.fromkeys([stored_var_keyword(form), self._var_keyword]):
            is_free = holder == self._var_keyword or holder not in self._parameters
            if holder is not None and is_free and type(data.get(holder)) is dict:
                keywords |= {
                    name: (value, facts_at(facts, holder, name)) for name, value in data.pop(holder).items()
                }
        dropped = []
        for name in [name for name in data if name not in self._parameters]:
            value = data.pop(name)
            if form is not None and name in form:
                keywords.setdefault(name, (value, facts_at(facts, name)))
            else:
                dropped.append(name)
        for name, (value, node) in keywords.items():
            if name in self._parameters and self._parameters[name].kind in BY_NAME and name not in data:
                data[name] = value
                put_facts(facts, [name], node)
            elif self._var_keyword is not None and type(data.setdefault(self._var_keyword, {})) is dict:
                data[self._var_keyword][name] = value
                put_facts(facts, [self._var_keyword, name], node)
            else:
                dropped.append(name)
        return dropped

    def read(self, data: dict[str, Any], facts: Facts, returns_of: ReturnsOf) -> dict[str, Any]:
        """Return the arguments in a payload that has been through `fit_in_place`, by the names of their parameters.

        Raises:
            PayloadError: one is missing, or does not fit its annotation.
        """
        if facts and has_fact(facts, *OF_OUTPUTS) and self._required <= data.keys():
            read = self._codecs.read_member
            return {name: read(data, name, self.type_of(name), facts, returns_of) for name in data}
        arguments: dict[str, Any] = vars(self._for_names(self._required.union(data)).read(data, facts))
        return arguments

    def write_result(self, value: object) -> tuple[JsonText | None, Facts]:
        """Return the text of a result and the facts about it; PayloadError if it does not fit the annotation."""
        if type(value) is self.returns and type(value) in (int, str, type(None)):
            return None if value is None else json_text.encode(value), {}
        return self._result.write(value)


def annotation_of(function: Callable[..., Any], name: str) -> Any:
    """Return the annotation of a parameter, or with "return" that of the result; `Any` if there is none.

    Raises:
        TypeError: it cannot be resolved.
    """
    inner = annotated_function(function)
    if getattr(inner, "__no_type_check__", False):
        return Any
    try:
        # Alone, so that a name which only another annotation lacks does no harm.
        alone = SimpleNamespace(__annotations__={name: read_annotation(inner, name)})
        variables = {each.__name__: each for each in getattr(inner, "__type_params__", ())}
        return get_type_hints(alone, getattr(inner, "__globals__", {}), variables, include_extras=True)[name]
    except Exception as error:
        raise TypeError(
            f"the annotations of {_name_of(function)} cannot be resolved ({error}); {DEFINE_TYPES}"
        ) from error


def _name_of(function: Callable[..., Any]) -> str:
    return getattr(function, "__qualname__", "the function")
