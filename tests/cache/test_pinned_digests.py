"""The digests are a stored format. Earlier releases have produced the expected ones, so do not record them anew.

A digest of code covers bytecode, which a patch release of Python may change. If such digests are not the pinned ones,
the earlier release computes them again with this very Python.
"""

import importlib
import json
import sys
from pathlib import Path

import pytest

from durable_queue import MemoryQueueStorage
from durable_queue._cache import calls
from durable_queue._cache.code import code
from durable_queue._cache.code.earlier_releases import PartsOf090
from durable_queue._script import renames
from durable_queue.storage import CacheEntry
from durable_queue.testing import FAKE_START
from tests.earlier_releases.releases import COMMITS, output_of
from tests.helpers.earlier_releases import packages_of
from tests.helpers.platforms import IS_WINDOWS

PINNED = Path(__file__).with_name("pinned")
PYTHON = "{}.{}".format(*sys.version_info)
OF_POSIX = ("paths", "relative_path", "folder", "folders")


def computed_by(release, module, function):
    """Return what a function of the folder `pinned` returns with an earlier release."""
    program = f"import json, {module}; print(json.dumps({module}.{function}()))"
    return json.loads(output_of(program, packages_of(COMMITS[release]), PINNED))


@pytest.fixture
def earlier_digests(monkeypatch):
    """Has the cache store the digests with which it compares an entry of the releases up to 0.9.0."""
    monkeypatch.setattr(code, "CachedParts", PartsOf090)
    monkeypatch.setattr(code, "files_of_modules", lambda *_: {})
    monkeypatch.setattr(calls.CachedCall, "is_refused", False)


def test_a_varied_program_has_the_digests_of_0_5_0(monkeypatch, earlier_digests):
    """S29.20."""
    monkeypatch.syspath_prepend(PINNED)
    file = PINNED / f"{PYTHON}.json"
    pinned = json.loads(file.read_text()) if file.exists() else {}
    expected = {name: pinned[name] for name in pinned if not (IS_WINDOWS and name.endswith(OF_POSIX))}

    found = importlib.import_module("pinned_digests").stored_digests()

    if not expected or any(found.get(name) != expected[name] for name in expected):
        expected = computed_by("0.5.0", "pinned_digests", "stored_digests")
    assert {name: found.get(name) for name in expected} == expected


@pytest.mark.parametrize("python", ["3.11", "3.12", "3.13", "3.14"])
def test_entries_and_runs_of_an_older_python_are_found(monkeypatch, earlier_digests, python):
    """S29.20: only the digests of code may change with Python, because `cache="arguments"` needs all others."""
    monkeypatch.syspath_prepend(PINNED)

    def without_code(digests):
        return {
            name: value["name"] if isinstance(value, dict) else value
            for name, value in digests.items()
            if not (IS_WINDOWS and name.endswith(OF_POSIX))
        }

    found = importlib.import_module("pinned_digests").stored_digests()

    assert without_code(found) == without_code(json.loads((PINNED / f"{python}.json").read_text()))


def test_cache_by_takes_the_entries_of_0_6_0(monkeypatch):
    """S29.20: a call that misses would add an entry."""
    monkeypatch.syspath_prepend(PINNED)
    expected = json.loads((PINNED / "cache_by.json").read_text())

    program, storage = importlib.import_module("pinned_values"), MemoryQueueStorage()
    for name, results in expected.items():
        storage._entries[name] = CacheEntry(name, json.dumps(results), FAKE_START)
    monkeypatch.setattr(program, "MemoryQueueStorage", lambda: storage)

    found = program.stored_entries()

    del found[renames.ENTRY]
    assert found == expected


def test_a_batched_function_has_the_entries_of_0_8_0(monkeypatch):
    """S29.20, S35.10."""
    monkeypatch.syspath_prepend(PINNED)
    expected = json.loads((PINNED / "batches.json").read_text()).get(PYTHON)

    found = importlib.import_module("pinned_batches").stored_entries()

    if found != expected:
        expected = computed_by("0.8.0", "pinned_batches", "stored_entries")
    assert found == expected


@pytest.mark.medium
@pytest.mark.real_query_timeout
def test_the_objects_of_the_library_have_the_digests_of_0_9_0(monkeypatch, earlier_digests):
    """S29.20: a digest must not change because a class or function of the library has moved."""
    monkeypatch.syspath_prepend(PINNED)
    expected = json.loads((PINNED / "library.json").read_text())

    found = importlib.import_module("pinned_library").stored_digests()

    if found != expected:
        expected = computed_by("0.9.0", "pinned_library", "stored_digests")
    assert found == expected
