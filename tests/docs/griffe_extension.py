"""What the reference needs beyond the static analysis of mkdocstrings; zensical.toml loads it."""

from __future__ import annotations

from collections.abc import Iterator

import griffe

MADE_BY_THE_QUEUE = {"events", "explanations", "health", "letters", "schedules", "tasks"}
"""Modules whose classes are mostly read, so that a constructor would only repeat their attributes."""


class Reference(griffe.Extension):
    """Shows every member of an enum, and the constructors that attrs generates."""

    def on_class_members(self, *, cls: griffe.Class, **_: object) -> None:
        if any(str(base).endswith(("Enum", "Flag")) for base in cls.bases):
            for member in cls.attributes.values():
                member.docstring = member.docstring or griffe.Docstring("")
                member.labels -= {"class-attribute", "instance-attribute"}
        decorator = next(
            (each.value for each in cls.decorators if str(each.value).startswith("attrs.")), None
        )
        if decorator and "__init__" not in cls.members and cls.module.name not in MADE_BY_THE_QUEUE:
            parameters = griffe.Parameters(griffe.Parameter("self"), *_fields(cls, _keywords(decorator)))
            cls.set_member("__init__", griffe.Function("__init__", parameters=parameters))


def _fields(cls: griffe.Class, of_class: dict[str, object]) -> Iterator[griffe.Parameter]:
    for field in cls.attributes.values():
        if field.annotation is None or "property" in field.labels:
            continue
        options = (
            _keywords(field.value) if str(field.value).startswith("attrs.") else {"default": field.value}
        )
        options = of_class | options
        if options.get("init") != "False":
            yield griffe.Parameter(
                field.name.lstrip("_"),
                annotation=field.annotation,
                kind=griffe.ParameterKind[
                    "keyword_only" if options.get("kw_only") else "positional_or_keyword"
                ],
                default=f"{options['factory']}()" if "factory" in options else options.get("default"),
            )


def _keywords(call: object) -> dict[str, object]:
    arguments = call.arguments if isinstance(call, griffe.ExprCall) else ()
    return {each.name: each.value for each in arguments if isinstance(each, griffe.ExprKeyword)}
