"""`durable-queue --version`."""

from importlib import metadata
from unittest.mock import Mock


def test_the_version_is_that_of_the_installed_package(bench):
    ended = bench.call("--version")

    assert (ended.status, ended.lines) == (0, [f"durable-queue {metadata.version('durable-queue')}"])


def test_sources_that_are_not_installed_have_no_version(bench, monkeypatch):
    monkeypatch.setattr(metadata, "version", Mock(side_effect=metadata.PackageNotFoundError))

    assert bench.call("--version").lines == ["durable-queue (version unknown: the package is not installed)"]
