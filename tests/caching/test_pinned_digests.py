"""The digests are a stored format. Earlier releases have produced the expected ones, so do not record them anew."""

import importlib
import json
import sys
from pathlib import Path

import pytest

from tests.helpers.platforms import IS_WINDOWS

PINNED = Path(__file__).with_name("pinned")
EXPECTED = PINNED / "{}.{}.json".format(*sys.version_info)
OF_POSIX = ("paths", "relative_path", "folder", "folders")


@pytest.mark.skipif(not EXPECTED.exists(), reason="pinned_digests.py says how to pin them for this Python")
def test_a_varied_program_has_the_digests_of_0_5_0(monkeypatch):
    """S29.20."""
    monkeypatch.syspath_prepend(PINNED)
    expected = json.loads(EXPECTED.read_text())

    found = importlib.import_module("pinned_digests").stored_digests()

    names = [name for name in expected if not (IS_WINDOWS and name.endswith(OF_POSIX))]
    assert {name: found.get(name) for name in names} == {name: expected[name] for name in names}


def test_cache_by_has_the_entries_of_0_6_0(monkeypatch):
    """S29.20."""
    monkeypatch.syspath_prepend(PINNED)
    expected = json.loads((PINNED / "cache_by.json").read_text())

    found = importlib.import_module("pinned_values").stored_entries()

    assert {name: found.get(name) for name in expected} == expected


@pytest.mark.medium
def test_lists_have_the_roots_of_0_7_0(monkeypatch):
    """S29.20: with another digest or other ranks, `run` would refuse an unfinished list or swap its results."""
    monkeypatch.syspath_prepend(PINNED)

    found = importlib.import_module("pinned_lists").stored_roots()

    assert found == json.loads((PINNED / "lists.json").read_text())


def test_a_batched_function_has_the_entries_of_0_8_0(monkeypatch):
    """S29.20, S35.10."""
    monkeypatch.syspath_prepend(PINNED)
    by_python = json.loads((PINNED / "batches.json").read_text())
    if EXPECTED.stem not in by_python:
        pytest.skip("pinned_batches.py says how to pin them for this Python")

    assert importlib.import_module("pinned_batches").stored_entries() == by_python[EXPECTED.stem]
