"""The crawlers of the guide, as they stand there, against servers on this machine."""

import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.docs.pages import ROOT
from tests.docs.quiet import twice_without_warnings

pytestmark = pytest.mark.integration

EXAMPLES = ROOT / "docs" / "examples"


class Site(ThreadingHTTPServer):
    """Serves `pages`, and counts the requests for each. A page in `failing` fails once."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Page)
        self.pages, self.failing, self.requests = {}, set(), Counter()
        self.url = f"http://127.0.0.1:{self.server_port}"


class _Page(BaseHTTPRequestHandler):
    def do_GET(self):
        site = self.server
        site.requests[self.path] += 1
        fails = self.path in site.failing and site.requests[self.path] == 1
        self.send_response(503 if fails else 200)
        self.end_headers()
        self.wfile.write(b"unavailable" if fails else site.pages[self.path].encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def make_site():
    with ExitStack() as stack:

        def make():
            site = stack.enter_context(Site())
            threading.Thread(target=site.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(site.shutdown)
            return site

        yield make


def run(folder, program, *arguments):
    command = [sys.executable, EXAMPLES / program, *arguments]
    return subprocess.check_output(command, cwd=folder, text=True, timeout=120)


@twice_without_warnings("crawl.py")
def test_the_crawler_retries_a_page_and_repeats_nothing_in_a_second_run(tmp_path, make_site):
    sites = [make_site(), make_site()]
    for site in sites:
        site.pages = {f"/{n}": "word " * n for n in range(18)}
    sites[0].pages["/index"] = " ".join(f"{site.url}/{n}" for site in sites for n in range(18))
    sites[1].failing.add("/7")

    for _ in range(2):
        assert run(tmp_path, "crawl.py", f"{sites[0].url}/index") == "306\n"

    assert (sites[0].requests.total(), sites[1].requests.total()) == (19, 19)


@twice_without_warnings("crawl_site.py")
def test_the_crawler_that_spawns_fetches_each_page_of_a_site_with_cycles_once(tmp_path, make_site):
    site = make_site()
    site.pages = {
        f"/{n}": "".join(f'<a href="/{link % 40}#top">' for link in (0, n, n + 1, 3 * n)) for n in range(40)
    }

    for _ in range(2):
        assert run(tmp_path, "crawl_site.py", f"{site.url}/0") == "40 pages, 0 failed\n"
    assert site.requests == Counter(site.pages.keys())
