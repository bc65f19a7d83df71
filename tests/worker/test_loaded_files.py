"""Which files a background worker watches, and what its command becomes."""

import importlib
import math
import os
import sys
import time
import types
from pathlib import Path

import pytest

from durable_queue._core.util.loaded_modules import LoadedModules, inboxes
from durable_queue._worker.command import with_safe_path
from durable_queue._worker.installation import installation_of
from durable_queue._worker.loaded_files import LoadedFiles
from tests.helpers.platforms import needs_symlinks

LONG_AGO = 1_000_000_000


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Makes an old file, and enters it as a loaded module. No other modules are loaded."""
    modules = {}
    of_worker = types.SimpleNamespace(modules=modules, executable=str(tmp_path / "python"))
    monkeypatch.setattr("durable_queue._worker.loaded_files.sys", of_worker)
    # The test's own folder lies in the real one.
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "temporary"))
    (tmp_path / "python").touch()
    os.utime(tmp_path / "python", (LONG_AGO, LONG_AGO))

    def load(name, path, at=LONG_AGO):
        (file := tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_text("old")
        os.utime(file, (at, at))
        modules[name] = types.ModuleType(name)
        modules[name].__file__ = str(file)
        return file

    load.sys = of_worker
    return load


def watch(since=LONG_AGO + 1):
    return LoadedFiles(["/no/such/program"], since or LONG_AGO + 1, has_suspects=since is not None)


def has_changed(files):
    """Whether the next look finds a change."""
    before = files.changes
    files.look()
    return files.changes > before


def replace_with_same_size_and_time(file):
    (new := file.with_name("new")).write_text("new")
    os.utime(new, (LONG_AGO, LONG_AGO))
    new.replace(file)


@pytest.mark.parametrize(
    "change", [lambda file: file.write_text("new"), Path.unlink, replace_with_same_size_and_time]
)
def test_a_change_is_counted_once(load, change):
    """S13.21."""
    file, files = load("tool.part", "tool/part.py"), watch()
    assert (has_changed(files), files.changed_at) == (False, -math.inf)
    change(file)
    assert [has_changed(files), has_changed(files)] == [True, False]
    assert files.changed_at > -math.inf


def test_a_further_hard_link_is_no_change(load):
    """S13.21: uv makes one for each environment."""
    file, files = load("tool", "tool.py"), watch()
    file.with_name("link").hardlink_to(file)
    assert not has_changed(files)


def test_one_file_stands_for_an_installed_package(load):
    """S13.21: a namespace has no file, and each package in it is installed by itself."""
    first = [
        load("one", "site-packages/one/__init__.py"),
        load("space.two", "site-packages/space/two/__init__.py"),
    ]
    other, files = load("one.part", "site-packages/one/part.py"), watch()
    other.unlink()
    assert not has_changed(files)
    for file in first:
        file.unlink()
        assert has_changed(files)


def test_the_record_of_a_loaded_package_is_watched_and_never_missing(load, tmp_path):
    """S13.21: an upgrade gives the RECORD another folder, and uv may keep each file that the worker has seen."""
    records = {}
    for name in ("one", "unused"):
        (folder := tmp_path / "site-packages" / f"Dist_{name}-1.0.dist-info").mkdir(parents=True)
        (records.setdefault(name, folder / "RECORD")).write_text(f"bin/x,,\n{name}/__init__.py,sha256=a,3\n")
        os.utime(records[name], (LONG_AGO, LONG_AGO))
    first, files = load("one", "site-packages/one/__init__.py"), watch()
    records["unused"].unlink()
    assert not has_changed(files)
    records["one"].unlink()
    assert (has_changed(files), files.are_missing) == (True, False)
    first.rename(away := tmp_path / "away")
    assert (has_changed(files), files.are_missing) == (True, True)
    away.rename(first)
    assert (has_changed(files), files.are_missing) == (True, False)


def test_a_script_that_is_gone_before_the_first_look_is_missing(load):
    """S13.21."""
    load("__main__", "tool.py").unlink()
    files = watch()
    assert (files.has_certain_change, files.are_missing) == (True, True)


@pytest.mark.parametrize(
    ("script", "module", "written_at", "is_watched"),
    [
        ("tool/main.py", "temporary/abc/made.py", LONG_AGO + 2, False),
        ("main.py", "temporary/abc/made.py", LONG_AGO + 2, False),
        ("temporary/main.py", "temporary/abc/made.py", LONG_AGO + 2, False),
        ("temporary/tool/main.py", "temporary/abc/made.py", LONG_AGO + 2, False),
        ("tool/main.py", "temporary/abc/older.py", LONG_AGO, True),
        ("tool/main.py", "elsewhere/made.py", LONG_AGO + 2, True),
        ("temporary/main.py", "temporary/part.py", LONG_AGO + 2, True),
        ("temporary/tool/main.py", "temporary/tool/package/part.py", LONG_AGO + 2, True),
    ],
)
def test_a_module_that_was_generated_in_the_temporary_folder_is_not_watched(
    load, script, module, written_at, is_watched
):
    """S13.21: on Windows, that folder lies inside the user's own."""
    load("__main__", script)
    file, files = load("module", module, written_at), watch()
    file.unlink()
    assert (has_changed(files), files.changes > 0) == (is_watched, is_watched)


def test_a_change_is_dated_by_the_last_look_that_found_none(load):
    """S13.21: the new file has an old time."""
    file, files = load("tool", "tool.py"), watch()
    before = time.time()
    files.look()
    unchanged_at = files.unchanged_at
    replace_with_same_size_and_time(file)
    files.look()
    files.look()
    assert before - 0.001 <= files.unchanged_at == unchanged_at


def test_another_package_counts_only_for_a_worker_that_restarts(load, tmp_path):
    """S13.21: an installer may still be at work on a package that the new code needs."""
    load("one", "site-packages/one.py")
    files = watch()
    (tmp_path / "site-packages" / "two").mkdir()
    os.utime(tmp_path / "site-packages", (LONG_AGO, LONG_AGO))
    assert not has_changed(files)
    files.watch_installers()
    assert not has_changed(files)
    (tmp_path / "site-packages" / "three").mkdir()
    assert has_changed(files)


@pytest.mark.parametrize(
    ("written_at", "since", "changes"),
    [
        (LONG_AGO + 2, LONG_AGO + 1, 1),
        (LONG_AGO + 2, None, 0),
        (time.time() + 1e6, LONG_AGO, 0),
    ],
    ids=["after the launch", "after three restarts", "by a clock that is ahead"],
)
def test_a_file_that_was_written_before_the_first_look(load, written_at, since, changes):
    """S13.21."""
    load("tool", "tool.py", written_at)
    assert watch(since).changes == changes


def test_a_module_that_a_task_imports_is_watched_from_then_on(load):
    """S13.21: it was edited after the launch, but before it was read."""
    files = watch()
    file = load("late", "late.py", LONG_AGO + 2)
    assert not has_changed(files)
    file.unlink()
    assert has_changed(files)


def test_a_frozen_tool_is_watched_by_its_executable_alone(load, tmp_path):
    """S13.21."""
    load.sys.frozen = True
    load("unpacked", "unpacked.py", LONG_AGO + 2)
    files = watch()
    assert not files.changes
    (tmp_path / "python").touch()
    assert has_changed(files)


def test_odd_modules_are_left_alone(load):
    """S13.21."""

    class Lazy(types.ModuleType):
        def __getattribute__(self, name):
            raise AssertionError("this would load the module")

    load.sys.modules |= {"lazy": Lazy("lazy"), "blocked": None, "object": object(), "os": os}
    assert not watch().changes


@pytest.mark.parametrize(
    ("words", "is_added"),
    [
        (["-m", "json.tool", "work"], True),
        (["-u", "-X", "utf8", "-m", "json"], True),
        (["-m", "only_in_the_current_folder"], False),
        (["tool.py", "-m", "json"], False),
        (["-c", "pass", "-m", "json"], False),
        (["-m"], False),
    ],
)
def test_the_option_for_a_safe_path(words, is_added, tmp_path, monkeypatch):
    """S13.24."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*filter(os.path.isabs, sys.path)])
    (tmp_path / "only_in_the_current_folder.py").touch()
    importlib.invalidate_caches()
    assert with_safe_path([sys.executable, *words]) == [sys.executable, *["-P"] * is_added, *words]
    assert with_safe_path(["another-program", *words]) == ["another-program", *words]
    for entry in ("", ".", str(tmp_path)):
        monkeypatch.setattr(sys, "path", [entry])
        assert with_safe_path([sys.executable, *words]) == [sys.executable, *words]


@needs_symlinks
def test_environments_differ_although_their_pythons_lead_to_one_file(tmp_path):
    for name in ("one", "two"):
        (tmp_path / name / "bin").mkdir(parents=True)
        (tmp_path / name / "pyvenv.cfg").touch()
        (tmp_path / name / "bin" / "python").symlink_to(sys.executable)
    (tmp_path / "current").symlink_to("two")
    programs = ["one/bin/python", "one/bin/tool", "two/bin/python", "current/bin/python", "frozen"]
    assert [Path(installation_of(str(tmp_path / one), "")).name for one in programs] == [
        "one",
        "one",
        "two",
        "two",
        "frozen",
    ]


@pytest.mark.parametrize("is_known", [False, True])
def test_a_module_that_was_edited_during_the_call_of_a_process_counts_as_changed(load, is_known):
    """S13.21: that process reports it only later, perhaps after another process that has the new code."""
    file = load("helper", "helper.py", at=LONG_AGO + 20)
    del load.sys.modules["helper"]
    files = watch()
    if is_known:
        inboxes[files].append(LoadedModules({"helper": file}, since=LONG_AGO + 30))
        assert not has_changed(files)
    inboxes[files].append(LoadedModules({"helper": file}, since=LONG_AGO + 10))
    assert has_changed(files)
    assert not has_changed(files)
