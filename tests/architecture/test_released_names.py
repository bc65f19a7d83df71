"""Whatever a program could import from an earlier release, it still can, from the same module."""

import re
from importlib import import_module
from pathlib import Path

import pytest

LISTED = Path(__file__).with_name("released_names.txt").read_text("utf-8")
RELEASED = {
    module: names.split() for module, names in re.findall(r"^([\w.]+):\n((?: .*\n)+)", LISTED, re.MULTILINE)
}
NEED_EXTRAS = {f"durable_queue.{name}" for name in ("dask", "postgres", "telemetry", "web")}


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
