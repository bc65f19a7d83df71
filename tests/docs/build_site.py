"""Build the site for `make docs`, and fail on the faults that Zensical lets pass.

Zensical's strict mode covers links between pages and their anchors. It does not cover links to other files, or the
navigation.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from tests.docs.pages import PAGES, ROOT, name_of

SOURCE = ROOT / "build" / "pages"
SITE = ROOT / "build" / "site"


class Page(HTMLParser):
    """Where a built page links, and what it makes the browser load."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.links: set[str] = set()
        self.loads: set[str] = set()
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name in ("href", "src"):
                (self.links if tag == "a" else self.loads).add(value)


def build() -> list[str]:
    """Build from a copy of the pages, and return Zensical's complaints."""
    shutil.rmtree(SOURCE, ignore_errors=True)
    shutil.copytree(ROOT / "docs", SOURCE / "docs", ignore=shutil.ignore_patterns("__pycache__", "*.db*"))
    for file in [*ROOT.glob("*.md"), ROOT / "LICENSE"]:
        shutil.copy(file, SOURCE)
    built = subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--strict", "--clean"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    if built.returncode:
        return [built.stdout + built.stderr]
    return [line for line in built.stderr.splitlines() if line != "No issues found"]


def faults() -> Iterator[str]:
    """Say what is wrong with the built site."""
    # The page for a wrong address has absolute links.
    pages = {file: Page(file) for file in SITE.rglob("*.html") if file.name != "404.html"}
    for file, page in pages.items():
        for address in sorted(page.links | page.loads):
            url = urlsplit(address)
            if url.netloc and address in page.loads:
                yield f"{file.relative_to(SITE)} loads {address} from another host"
            elif not (url.scheme or url.netloc or (file.parent / unquote(url.path)).exists()):
                yield f"{file.relative_to(SITE)} links to {address}, which is missing"
    listed = set(re.findall(r'"([^"]+\.md)"', (ROOT / "zensical.toml").read_text("utf-8")))
    for name in sorted(set(map(name_of, PAGES)) - listed):
        yield f"{name} is not in the navigation of zensical.toml"


if __name__ == "__main__":
    sys.exit("\n".join(build() or faults()) or None)
