"""Recognizes the classes and annotations of pydantic, without importing it."""

import sys
from typing import Annotated, Any, get_args, get_origin


def loaded() -> Any:
    """Return pydantic 2 if the application has imported it, or None."""
    module = sys.modules.get("pydantic")
    return module if hasattr(module, "TypeAdapter") else None


def is_of(kind: Any, *names: str) -> bool:
    """Whether a type is one of pydantic's classes with these names, or derived from one."""
    return isinstance(kind, type) and any(
        base.__name__ in names and base.__module__.startswith("pydantic.") for base in kind.__mro__
    )


def is_model(kind: Any) -> bool:
    """Whether a type is a model of pydantic 2."""
    return is_of(kind, "BaseModel") and hasattr(kind, "__pydantic_validator__")


def is_root_model(kind: Any) -> bool:
    return is_of(kind, "RootModel")


def is_validated(kind: Any) -> bool:
    """Whether a type is a model or a pydantic dataclass."""
    origin = get_origin(kind) or kind
    # A plain dataclass that is derived from one of pydantic inherits the attribute, but validates nothing.
    return is_model(origin) or (isinstance(origin, type) and "__pydantic_validator__" in vars(origin))


def without_arguments(kind: Any) -> Any:
    """Return `Page` for the model `Page[int]`, a subclass with equal instances; any other class as it is."""
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def field_infos(kind: Any) -> dict[str, Any]:
    """Return pydantic's description of each field of a model or a pydantic dataclass.

    Raises:
        NameError: an annotation names something that is not defined.
    """
    if not getattr(kind, "__pydantic_complete__", True):
        # As pydantic does at the first use of a class that names a later one.
        if is_model(kind):
            kind.model_rebuild(_parent_namespace_depth=0)
        else:
            loaded().dataclasses.rebuild_dataclass(kind, _parent_namespace_depth=0)
    return dict(kind.model_fields if is_model(kind) else kind.__pydantic_fields__)


def field_value(instance: Any, name: str) -> Any:
    """Return a field of any class, without the warning that a model gives for a deprecated one."""
    is_in_model = hasattr(instance, "__pydantic_fields_set__") and name in vars(instance)
    return vars(instance)[name] if is_in_model else getattr(instance, name)


def marks(hint: Any) -> list[Any]:
    """Return the metadata of `Annotated` that is meant for pydantic, without that of inner types."""
    return [
        each
        for each in (get_args(hint)[1:] if get_origin(hint) is Annotated else ())
        if type(each).__module__.partition(".")[0] in ("pydantic", "annotated_types")
    ]


def all_marks(hint: Any) -> list[Any]:
    """Return the `marks` at every depth of an annotation."""
    return marks(hint) + [each for inner in get_args(hint) for each in all_marks(inner)]
