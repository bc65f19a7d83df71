"""Whatever a program could import from an earlier release, it still can, from the same module."""

import re
from importlib import import_module

import pytest

from tests.architecture.sources import NEED_EXTRAS, RELEASED, ROOT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "modules",
    [
        RELEASED.keys() - NEED_EXTRAS,
        pytest.param(RELEASED.keys() & NEED_EXTRAS, marks=pytest.mark.integration),
    ],
    ids=["without extras", "with extras"],
)
def test_released_modules_keep_their_names(modules):
    missing = [
        f"{module}.{name}"
        for module in sorted(modules)
        for name in RELEASED[module]
        if not hasattr(import_module(module), name)
    ]

    assert modules
    assert missing == []


def test_the_names_of_every_earlier_release_are_pinned():
    """The newest section of the changelog may still grow. The release before it is final."""
    _newest, *earlier = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE)
    text = (ROOT / "tests/architecture/released_names.txt").read_text("utf-8")
    pinned = re.findall(r"^# (\S+) is [0-9a-f]{7,}$", text, re.MULTILINE)

    assert earlier
    assert set(earlier) <= set(pinned), "add the release and its names to released_names.txt"
