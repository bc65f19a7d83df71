"""Reads the objects of some common classes whose state lies in C, or among caches and locks."""

import sys
from collections.abc import Callable
from operator import attrgetter
from string.templatelib import Interpolation, Template
from typing import Any

from durable_queue._cache.code.opaque import source_of
from durable_queue._core.util.objects import loaded

type Reader = Callable[[Any], tuple[Any, ...]]

_JINJA_OPTIONS = attrgetter(
    *(
        "loader",
        "autoescape",
        "finalize",
        "undefined",
        "trim_blocks",
        "lstrip_blocks",
        "keep_trailing_newline",
    ),
    *("block_start_string", "variable_start_string", "line_statement_prefix"),
)


def _jinja_environment(environment: Any) -> tuple[Any, ...]:
    defaults = sys.modules["jinja2.defaults"]
    tables = [
        (environment.filters, defaults.DEFAULT_FILTERS),
        (environment.tests, defaults.DEFAULT_TESTS),
        (environment.globals, defaults.DEFAULT_NAMESPACE),
    ]
    added = (pair for table, usual in tables for pair in table.items() if pair[1] is not usual.get(pair[0]))
    return (*_JINJA_OPTIONS(environment), tuple(environment.extensions), *added)


def _jinja_template(template: Any) -> tuple[Any, ...]:
    # One from a file counts by that file, so that a new version of Jinja repeats nothing.
    functions = [] if source_of(template) else [template.root_render_func, *template.blocks.values()]
    return template.environment, template.globals.maps[0], *(function.__code__ for function in functions)


_READERS: dict[str, Reader] = {
    "struct.Struct": lambda packer: (packer.format,),
    "decimal.Context": attrgetter("prec", "rounding", "Emin", "Emax", "capitals", "clamp"),
    "jinja2.environment.Environment": _jinja_environment,
    "jinja2.environment.Template": _jinja_template,
    "jinja2.loaders.BaseLoader": lambda loader: tuple(vars(loader).items()),
    "PIL.Image.Image": lambda image: (image.tobytes(), image.mode, image.size, image.getpalette()),
    "httpx.Headers": lambda headers: (dict(headers),),
    "requests.structures.CaseInsensitiveDict": lambda headers: (dict(headers),),
    "pydantic.type_adapter.TypeAdapter": attrgetter("_type", "_config"),
    "pydantic.types._SecretBase": lambda _: (),
    "sqlalchemy.sql.elements.TextClause": lambda clause: (clause.text, clause.compile().params),
}


def loaded_readers() -> list[tuple[type, Reader]]:
    """Return each such class that can have instances now, with the function that gives all that counts of one."""
    return [
        (Template, attrgetter("strings", "interpolations")),
        (Interpolation, attrgetter("value", "expression", "conversion", "format_spec")),
        *((kind, read) for name, read in _READERS.items() for kind in loaded(name)),
    ]
