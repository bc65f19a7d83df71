"""The parameters of a decorated function, and the way in which a call passes its arguments to them."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter, Signature
from typing import Any, TypeAlias

CallForm: TypeAlias = tuple[str, ...]
"""See `StoredTask.call_form`."""

POSITIONAL = ""
"""In a `CallForm`, an argument that was passed by position. Those that went to ``*args`` are not listed."""

VAR_KEYWORD = "**"
"""In a `CallForm`, what stands before the name of the parameter that has taken a further keyword."""

BY_POSITION = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
BY_NAME = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


def form_of(signature: Signature, args: Sequence[object], kwargs: Mapping[str, object]) -> CallForm:
    """Return the form of a call that fits a signature."""
    parameters = signature.parameters
    positions = sum(one.kind in BY_POSITION for one in parameters.values())
    # A keyword without a parameter may be the application's data, so the form does not repeat it.
    further = VAR_KEYWORD + next(reversed(parameters), "")
    keywords = (
        name if name in parameters and parameters[name].kind in BY_NAME else further for name in kwargs
    )
    return (*[POSITIONAL] * min(len(args), positions), *keywords)


def stored_var_keyword(form: CallForm | None) -> str | None:
    """Return the name that ``**kwargs`` had when a call was stored, if the call has used that parameter."""
    return next((one.removeprefix(VAR_KEYWORD) for one in form or () if one.startswith(VAR_KEYWORD)), None)


def signature_of(function: Callable[..., Any]) -> Signature:
    """Return the parameters that a caller of a function can use.

    `inspect.signature` looks through decorators, which is right for a wrapper that passes its arguments on. But a
    wrapper that supplies an argument has fewer parameters than the function below it, and another may add a keyword.
    """
    if inspect.ismethod(function) and hasattr(function, "__wrapped__"):
        signature = signature_of(function.__func__)
        parameters = list(signature.parameters.values())
        return (
            signature.replace(parameters=parameters[1:]) if parameters[0].kind in BY_POSITION else signature
        )
    own = wrapper_signature(function)
    if own is None:
        return inspect.signature(function)
    inner = signature_of(function.__wrapped__)  # type: ignore[attr-defined]
    args = [None for one in inner.parameters.values() if one.kind in BY_POSITION]
    kwargs = {name: None for name, one in inner.parameters.items() if one.kind is one.KEYWORD_ONLY}
    try:
        passed = own.bind(*args, **kwargs).arguments
    except TypeError:
        return own
    names, own_names = list(inner.parameters), list(own.parameters)
    if len(args) > 1 and names[0] not in own_names and own_names[0] == names[1]:
        # It supplies the first argument, and has room for as many only because it adds parameters.
        return own
    added = [
        one.replace(kind=one.KEYWORD_ONLY)
        for name, one in own.parameters.items()
        if one.kind in BY_NAME and name not in passed and name not in inner.parameters
    ]
    return inner.replace(parameters=sorted([*inner.parameters.values(), *added], key=lambda one: one.kind))


def wrapper_signature(function: Callable[..., Any]) -> Signature | None:
    """Return the parameters that the wrapper of a decorator has itself; None for anything else."""
    if not (inspect.isfunction(function) and hasattr(function, "__wrapped__")) or hasattr(
        function, "__signature__"
    ):
        return None
    return inspect.signature(function, follow_wrapped=False)


def wrappers_of(function: Callable[..., Any]) -> list[tuple[str, Signature]]:
    """Return the name of each decorator of a function and the parameters of its wrapper, outermost first."""
    wrappers = []
    while (own := wrapper_signature(function)) is not None:
        # `functools.wraps` has replaced the name of the wrapper, but not that of its code.
        wrappers.append((function.__code__.co_qualname.partition(".<locals>")[0], own))
        function = function.__wrapped__  # type: ignore[attr-defined]
    return wrappers
