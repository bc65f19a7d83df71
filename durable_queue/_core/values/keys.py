"""Makes the keys of `cache_by` and of limits, which are the same for equal values and name no class."""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from decimal import Decimal
from typing import Any

import cattrs

from durable_queue._core.util import json_text
from durable_queue._core.util.json_text import SCALARS
from durable_queue._core.values.texts import undeclared
from durable_queue._core.values.zones import writes_utc


def comparable_json(converter: cattrs.Converter, value: Any) -> Any:
    """Return a JSON value that is the same for equal values, whatever their time zones and the order of their dicts.

    Raises:
        PayloadError: the value cannot be stored.
    """

    def text_of(part: object) -> str:
        return json_text.encode(comparable_json(converter, part), sort_keys=True)

    if isinstance(value, Mapping):
        return {str(text_of(key)): comparable_json(converter, member) for key, member in value.items()}
    if isinstance(value, AbstractSet):
        return sorted(map(str, map(text_of, value)))
    if isinstance(value, list | tuple):
        return [comparable_json(converter, member) for member in value]
    if type(value) in SCALARS:
        text: str = json_text.encode(value)
    else:
        with writes_utc.set(True):
            text = undeclared(converter).write_unchecked(
                value.normalize() if isinstance(value, Decimal) else value
            )
    data = json_text.plain(text)
    return int(data) if type(data) is float and data.is_integer() else data
