"""Links between pages lead somewhere, and every page can be reached."""

from __future__ import annotations

import re
import tomllib
from collections import Counter
from pathlib import Path

import pytest

from tests.docs.pages import PAGES, ROOT, anchors, links, name_of

GUIDES = [page for page in PAGES if page.parent.name == "how-to"]
FOR_USERS = [page for page in PAGES if page.parent != ROOT and page.parent.name != "maintainers"]


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_the_links_of_a_page_lead_somewhere(page: Path) -> None:
    """A relative link names a file that is there and, behind a #, one of its headings."""
    wrong = []
    for link in links(page):
        if "://" in link or link.startswith("mailto:"):
            continue
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            wrong.append(link)

    assert wrong == []


def test_every_page_can_be_reached_from_the_readme() -> None:
    """Whoever begins at the README finds every page by following links."""
    reached = {ROOT / "README.md"}
    left = list(reached)
    while left:
        page = left.pop()
        for link in links(page):
            target = (page.parent / link.partition("#")[0]).resolve()
            if "://" not in link and target.suffix == ".md" and target not in reached and target.exists():
                reached.add(target)
                left.append(target)

    assert sorted(name_of(page) for page in set(PAGES) - reached) == []


def test_the_readme_links_to_every_page_for_users():
    """The overview of the API stands for its generated pages."""
    linked = {link.partition("#")[0] for link in links(ROOT / "README.md")}

    assert {name_of(page) for page in FOR_USERS if page.parent.name != "api"} - linked == set()


def test_the_navigation_has_every_page_once():
    navigation = re.findall(r'"([^"]+\.md)"', (ROOT / "zensical.toml").read_text("utf-8"))

    assert sorted(navigation) == sorted(map(name_of, PAGES))


@pytest.mark.parametrize("guide", GUIDES, ids=name_of)
def test_a_guide_collects_no_special_cases(guide):
    """CONTRIBUTING.md says where such facts belong."""
    assert not (ROOT / "docs" / "reference" / guide.name).exists()
    assert "special-cases" not in anchors(guide)


@pytest.mark.parametrize("page", FOR_USERS, ids=name_of)
def test_no_page_for_users_sends_them_to_the_promises(page):
    assert [link for link in links(page) if "semantics.md" in link] == []


def test_the_changelog_has_a_section_for_the_version() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]

    assert f"## {version}" in (ROOT / "CHANGELOG.md").read_text("utf-8").splitlines()


@pytest.mark.parametrize("name", ["semantics.md", "storage-contract.md"])
def test_no_two_clauses_have_one_number(name):
    numbers = re.findall(
        r"^- \*\*([SC]\d+\.\d+)\*\*", (ROOT / "docs" / "maintainers" / name).read_text("utf-8"), re.MULTILINE
    )

    assert numbers
    assert [number for number, count in Counter(numbers).items() if count > 1] == []
