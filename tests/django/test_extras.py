"""What the extras do to a site that has an older Django."""

import importlib
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text("utf-8"))["project"]


def requirements_of(extra):
    for needed in map(Requirement, PROJECT["optional-dependencies"][extra]):
        if needed.name == PROJECT["name"]:
            for other in needed.extras:
                yield from requirements_of(other)
        elif needed.marker is None or needed.marker.evaluate():
            yield needed


@pytest.mark.parametrize(("extra", "keeps"), [("all", True), ("django", False)])
def test_both_extras_bring_django_and_all_keeps_an_older_one(extra, keeps):
    assert ["5.2.8" in one.specifier for one in requirements_of(extra) if one.name == "django"] == [keeps]


def test_the_extra_all_has_each_package_of_the_extra_django():
    assert {one.name for one in requirements_of("django")} <= {one.name for one in requirements_of("all")}


def test_the_backend_says_how_to_keep_an_older_django(monkeypatch):
    monkeypatch.setitem(sys.modules, "django.tasks", None)
    monkeypatch.delitem(sys.modules, "durable_queue.django", raising=False)

    with pytest.raises(ImportError, match=r"upgrades an older Django.*Django 5\.2 and older"):
        importlib.import_module("durable_queue.django")
