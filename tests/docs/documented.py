"""The names that the pages for users show, read from those pages."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from tests.architecture.sources import PACKAGES
from tests.docs.pages import ROOT

API = ROOT / "docs" / "reference" / "api"


class ApiEntry(NamedTuple):
    """What an API page says under one heading.

    Attributes:
        module: the module that the page tells the reader to import from.
        name: such as ``DurableQueue`` or ``DurableQueue.enqueue``.
        text: the Markdown up to the next heading.
    """

    module: str
    name: str
    text: str


def api_entries() -> Iterator[ApiEntry]:
    """Yield the entries of all API pages. A method follows its class, and has the module of that class."""
    for page in sorted(API.glob("*.md")):
        introduction, *sections = re.split(r"^###? ", page.read_text("utf-8"), flags=re.MULTILINE)
        (usual_module,) = re.findall(r"Import a name from `([\w.]+)`", introduction)
        module = usual_module
        for section in sections:
            name = section.split()[0]
            if "." not in name:
                other = re.search(r"\*\*Import from:\*\* `([\w.]+)`", section)
                module = other[1] if other else usual_module
            yield ApiEntry(module, name, section)


def imported_names(text: str) -> Iterator[tuple[str, str]]:
    """Yield the module and the name for all that the `from` lines of a text import from our packages."""
    for module, names in re.findall(r"from ([\w.]+) import (\([^)]*\)|\w+(?:(?:,| as) \w+)*)", text):
        if module.partition(".")[0] in PACKAGES:
            yield from ((module, name) for name in re.findall(r"(\w+)(?: as \w+)?", names))


def documented_names() -> set[tuple[str, str]]:
    """Return the module and the name for all that has an API entry, or that a guide or an example imports."""
    names = {(entry.module, entry.name) for entry in api_entries() if "." not in entry.name}
    docs = ROOT / "docs"
    for file in [ROOT / "README.md", *docs.rglob("*.md"), *docs.rglob("*.py")]:
        if file.parent != docs / "maintainers":
            names.update(imported_names(file.read_text("utf-8")))
    return names
