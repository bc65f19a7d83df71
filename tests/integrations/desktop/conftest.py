"""A virtual screen, a web server whose downloads end when a test lets them, and the programs."""

import random
import subprocess
import threading
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.integrations.desktop.programs import Program

SIZE = 2_000_000
CONTENT = random.Random(0).randbytes(SIZE)


class Files(BaseHTTPRequestHandler):
    """Serves any name. One that begins with "slow" stays at 50% until `release` is set; "plain" ignores ranges."""

    def do_GET(self):
        name = self.path[1:]
        self.server.requests.append(name)
        if name in self.server.missing:
            self.send_error(404)
            return
        with suppress(ConnectionError):
            is_ranged = "Range" in self.headers and "plain" not in name
            sent = int(self.headers["Range"].removeprefix("bytes=").rstrip("-")) if is_ranged else 0
            self.server.offsets.append(sent)
            self.send_response(206 if is_ranged else 200)
            self.send_header("Content-Length", str(SIZE - sent))
            self.end_headers()
            sent += self.wfile.write(CONTENT[sent : SIZE // 2])
            while name.startswith("slow") and not self.server.release.wait(0.02):
                sent += self.wfile.write(CONTENT[sent : sent + 1])
            if name != "cut":
                self.wfile.write(CONTENT[sent:])

    def log_message(self, *arguments):
        pass


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Files) as server:
        server.requests, server.missing, server.release = [], set(), threading.Event()
        server.offsets = []
        server.url = lambda name: f"http://127.0.0.1:{server.server_port}/{name}"
        thread = threading.Thread(target=server.serve_forever, args=[0.02])
        thread.start()
        yield server
        server.release.set()
        server.shutdown()
        thread.join()


@pytest.fixture(scope="module")
def display():
    # Without -noreset it refuses connections for a moment after its last client has left.
    command = ["Xvfb", "-displayfd", "1", "-nolisten", "tcp", "-noreset", "-extension", "GLX"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as xvfb:
        yield f":{int(xvfb.stdout.readline())}"
        xvfb.terminate()


@pytest.fixture(params=["tk", "qt"])
def start(request, tmp_path, server, display):
    """Start the program with the names of some files to download."""
    with ExitStack() as programs:
        yield lambda *names, **environment: programs.enter_context(
            Program(request.param, tmp_path, *map(server.url, names), DISPLAY=display, **environment)
        )
