"""The generator of the API pages, on a small package of its own."""

from __future__ import annotations

import re

import pytest

from tests.docs.api_contents import Page

pytestmark = pytest.mark.integration

SOURCE = '''
from typing import TypedDict, Unpack

__all__ = ["Shop", "buy"]

_USUAL = "cash"


class _Options(TypedDict, total=False):
    gift: bool


class Shop:
    """Sells things.

    Attributes:
        name: its name.
    """

    name: str

    async def sell(self, thing: str, /, *, pay: str = _USUAL, **options: Unpack[_Options]) -> int:
        """Sell a thing to `buy`, and not to ``buy``.

        Args:
            thing: what to
                sell.

        Returns:
            Note: the price,
            in cents.

        Raises:
            KeyError: there is none.
        """


def buy():
    """Buy a thing."""
'''

SELL = """\
### Shop.sell

```py
async def sell(thing: str, /, *, pay: str = "cash", **options) -> int
```

Sell a thing to [`buy`](#buy), and not to `buy`.

**Arguments:**

- `thing`: what to sell.

**Returns:** Note: the price, in cents.

**Raises:**

- `KeyError`: there is none.

**Keywords for `options`:** `gift=`
"""


@pytest.fixture
def generate(tmp_path):
    from tests.docs.api_pages import Reference, load  # noqa: PLC0415 - `make test` has no griffe

    def generate(source=SOURCE, names="Shop buy"):
        (tmp_path / "shop.py").write_text(source, "utf-8")
        return Reference(
            load(tmp_path, ("shop",)), [Page("shop.md", "The shop", "Welcome.", {"shop": names})]
        )

    return generate


def test_a_method_has_its_signature_and_its_docstring(generate):
    reference = generate()

    assert reference.faults == []
    assert SELL in reference.files["api/shop.md"]
    assert "[`Shop`](api/shop.md#shop)" in reference.files["api.md"]


@pytest.mark.parametrize(
    ("before", "after", "fault"),
    [
        ("thing: what", "item: what", "item, which is no argument"),
        ("name: its", "title: its", "title, which is no attribute"),
        ("thing: what", "thing what", "Failed to get 'name: description' pair"),
        ('"""Buy a thing."""', "pass", "shop.buy has no docstring"),
        ('"Shop", "buy"', '"Shop"', "buy, which is not in shop.__all__"),
    ],
)
def test_a_faulty_source_is_reported(generate, before, after, fault):
    (reported,) = generate(SOURCE.replace(before, after)).faults

    assert fault in reported


@pytest.mark.parametrize(
    ("names", "fault"), [("Shop", "shop.buy is on no page"), ("Shop buy buy", "#buy twice")]
)
def test_a_missing_or_repeated_name_is_reported(generate, names, fault):
    (reported,) = generate(names=names).faults

    assert fault in reported


def test_a_changed_or_missing_page_is_out_of_date(tmp_path):
    from tests.docs.api_pages import out_of_date  # noqa: PLC0415 - `make test` has no griffe

    (tmp_path / "same.md").write_text("new")
    (tmp_path / "changed.md").write_text("old")
    files = dict.fromkeys(["same.md", "changed.md", "missing.md"], "new")

    assert out_of_date(files, tmp_path) == ["changed.md", "missing.md"]


def test_a_list_of_keywords_is_printed_once(generate):
    page = generate(SOURCE.replace("def buy()", "def buy(**options: Unpack[_Options])")).files["api/shop.md"]

    assert page.count("`gift=`") == 1
    assert page.endswith("as for [`Shop.sell`](#shopsell)\n")


def test_an_error_with_its_usual_cause_is_only_named(generate):
    source = SOURCE.replace("KeyError: there is none.", "TypeError: an argument has the wrong type.")

    assert "- `TypeError`\n" in generate(source).files["api/shop.md"]


def test_a_class_variable_is_no_parameter(generate):
    source = SOURCE.replace("class Shop:", "@attrs.frozen\nclass Shop:").replace(
        "    name: str\n", "    name: str\n    owner: ClassVar[None] = None\n"
    )

    page = generate("import attrs\nfrom typing import ClassVar\n" + source).files["api/shop.md"]

    assert "class Shop(name: str)\n" in page


FACE = """
lazy from shop._core.boxes import Box, Pair, pack

__all__ = ["Box", "Pair", "pack"]
"""

BOXES = '''
lazy from shop._core.types import Label, Maker, Tree

_UNSET = sentinel("_UNSET")

type Pair[T] = tuple[T, T]
"""Two of a kind."""


class Box[T: Label = str]:
    """Holds things.

    Args:
        things: what it holds.
    """

    def __init__(self, things: Pair[T]) -> None: ...

    def fill[**P](self, make: Maker[P, list[T]], label: Label = _UNSET) -> None:
        """Fill the `Box`."""


def pack(things: Tree) -> Box[int]:
    """Make a `Box`."""
'''

TYPES = """
lazy from collections.abc import Callable

type Label = str | int
type Maker[**Q, R] = Callable[Q, R]
type Tree = Label | list[Tree]
"""


def test_a_module_may_only_list_generic_names_of_private_modules(tmp_path):
    from tests.docs.api_pages import Reference, load  # noqa: PLC0415 - `make test` has no griffe

    (tmp_path / "shop/_core").mkdir(parents=True)
    for name, text in {
        "__init__": FACE,
        "_core/__init__": "",
        "_core/boxes": BOXES,
        "_core/types": TYPES,
    }.items():
        (tmp_path / f"shop/{name}.py").write_text(text, "utf-8")

    reference = Reference(
        load(tmp_path, ("shop",)), [Page("shop.md", "Shop", "Welcome.", {"shop": "Box Pair pack"})]
    )

    assert reference.faults == []
    assert re.findall(r"```py\n(.*)\n", reference.files["api/shop.md"]) == [
        "class Box[T: str | int = str](things: Pair[T])",
        "def fill[**P](make: Callable[P, list[T]], label: str | int = UNSET) -> None",
        "type Pair[T] = tuple[T, T]",
        "def pack(things: str | int | list[Tree]) -> Box[int]",
    ]
