"""Whatever a program could import from an earlier release, it still can, from the same module."""

from importlib import import_module

import pytest

from tests.architecture.sources import NEED_EXTRAS, RELEASED


@pytest.mark.parametrize(
    "modules",
    [RELEASED.keys() - NEED_EXTRAS, pytest.param(NEED_EXTRAS, marks=pytest.mark.integration)],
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
