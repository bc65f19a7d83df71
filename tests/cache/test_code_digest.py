"""Which edits change the digest of a function, and which do not."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from durable_queue._cache.code.code import Code
from tests.cache import edits
from tests.cache.edits import digest_of, function_of, sides


def each(table):
    return pytest.mark.parametrize("edit", table.values(), ids=list(table))


def check_is_seen(edit):
    before, after = sides(edit)
    with function_of(before) as function:
        first = Code(function).digests.digest
    assert digest_of(before) == first
    assert digest_of(after) != first


@each(edits.CODE)
def test_an_edit_of_the_code_that_is_used_changes_the_digest(edit):
    """S29.4."""
    check_is_seen(edit)


@each(edits.GLOBALS)
def test_another_value_of_a_global_that_is_read_changes_the_digest(edit):
    """S29.5."""
    check_is_seen(edit)


@pytest.mark.integration
@each(edits.WITH_LIBRARIES)
def test_models_arrays_and_tables_count_by_their_content(edit):
    """S29.4, S29.5."""
    check_is_seen(edit)


@each(edits.HARMLESS)
def test_layout_and_what_is_not_read_leave_the_digest_as_it_is(edit):
    """S29.4, S29.5."""
    before, after = sides(edit)
    assert before != after
    assert digest_of(before) == digest_of(after)


@pytest.mark.medium
def test_calling_a_function_leaves_its_digest_as_it_is():
    """S29.4: Python specializes the code that it runs, and libraries fill their caches."""
    changed = []
    for name, edit in (edits.CODE | edits.VALUES | edits.HARMLESS).items():
        with function_of(sides(edit)[0]) as function:
            before = Code(function).digests.digest
            for _ in range(20):
                function()
            if Code(function).digests.digest != before:
                changed.append(name)
    assert changed == []


@pytest.mark.slow
@pytest.mark.parametrize("with_libraries", [False, pytest.param(True, marks=pytest.mark.integration)])
def test_every_process_has_the_same_digests(with_libraries):
    """S29.4, S29.5: whatever its hash seed, and whether it has compiled the module or read its bytecode."""
    expected = edits.all_digests(with_libraries=with_libraries)
    for seed in ("1",) if with_libraries else ("2", "3"):
        printed = subprocess.check_output(
            [sys.executable, "-m", edits.__name__, *["libraries"] * with_libraries],
            env=os.environ | {"PYTHONHASHSEED": seed},
            cwd=Path(__file__).parents[2],
            text=True,
        )
        assert printed.splitlines() == expected


def test_a_lazy_proxy_is_not_asked_for_anything():
    """S29.5: such a global may connect to a server on first use."""
    source = (
        "asked = []\n"
        "class Proxy:\n def __getattribute__(self, name): asked.append(name)\n"
        "X = Proxy()\ndef f(): return X, X.size"
    )
    with function_of(source) as function:
        Code(function)
        assert function.__globals__["asked"] == []


def test_a_global_that_cannot_be_read_never_counts_as_unchanged():
    """S29.5: a stale result is worse than a slow one."""
    source = "X = memoryview(b'a')\nX.release()\ndef f(): return X"
    assert digest_of(source) != digest_of(source)
