"""Tags, which say what class a stored value has where no annotation does: ``{"$py.date": "2030-01-31"}``.

The content of a tag is the JSON that the value would have if its class were declared. `json_text` tells tags from the
application's dicts, and `values/tagging.py` turns values into tags and back.
"""

from typing import Any

PREFIX = "$py."

WITH_KEYS = "+keys"
"""Ends the name of a mapping that has other keys than strings. Each key of its content is then a JSON text."""

WITH_FACTS = "facts"
"""The name of a tag around a whole value, whose content is a list of that value and the facts about it.

A step, an effect marker and the key of a dict have no other place for facts.
"""


class Tag:
    """A tag in decoded JSON. It is no dict, so no data of the application can pass for one."""

    __slots__ = ("content", "name")

    def __init__(self, name: str, content: Any) -> None:
        self.name = name
        self.content = content

    def __repr__(self) -> str:
        return f"Tag({self.name!r}, {self.content!r})"

    @property
    def is_object(self) -> bool:
        """Whether it has an instance of a class with fields, and no standard container."""
        return ":" in self.name and type(self.content) is dict


def content_of(data: Any) -> Any:
    """Return the content of a tag, and any other JSON value as it is."""
    return data.content if type(data) is Tag else data
