"""The uploader among the examples, against a local server that refuses the first requests for each file."""

import gzip
import os
import signal
import subprocess
import sys
import threading
from collections import defaultdict
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

import pytest

from tests.docs.pages import ROOT
from tests.docs.quiet import python_path, twice_without_warnings
from tests.helpers.platforms import needs_posix

pytestmark = pytest.mark.slow

PROGRAM = ROOT / "docs" / "examples" / "upload_folder.py"
FILES = {"a.txt": b"a" * 1000, "b.txt": b"b", "sub folder/c #1.bin": bytes(range(256))}
PATIENCE = 60


class Handler(BaseHTTPRequestHandler):
    def do_PUT(self):
        server = self.server
        name = unquote(self.path).removeprefix("/").removesuffix(".gz")
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status = server.refusals[name].pop(0) if server.refusals[name] else 201
        if status == 201:
            server.received[name].append(gzip.decompress(body))
            server.has_received.set()
            server.may_answer.wait(PATIENCE)
        # The uploader may have been killed.
        with suppress(ConnectionError):
            self.send_response(status)
            if status == 429:
                self.send_header("Retry-After", "0")
            self.end_headers()

    def log_message(self, *args):
        pass


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def serve(stack):
    def serve():
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        server.url = f"http://127.0.0.1:{server.server_port}"
        server.refusals, server.received = defaultdict(lambda: [503, 429]), defaultdict(list)
        server.has_received, server.may_answer = threading.Event(), threading.Event()
        server.may_answer.set()
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        stack.callback(server.shutdown)
        stack.callback(server.may_answer.set)
        return server

    return serve


@pytest.fixture
def upload(tmp_path, stack):
    for name, content in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(content)
    # A child inherits an ignored SIGINT, as in a background job, but not a handler.
    stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))

    def upload(*servers):
        process = subprocess.Popen(
            [sys.executable, PROGRAM, ".", *(server.url for server in servers)],
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": python_path(), "no_proxy": "127.0.0.1"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    return upload


def outcome(process):
    """Return the exit status and the output, without the progress lines that were overwritten."""
    lines = process.communicate(timeout=PATIENCE)[0].splitlines()
    return process.returncode, [line for line in lines if line and not line.endswith(" tasks")]


def once(files):
    return {name: [content] for name, content in files.items()}


@twice_without_warnings(
    "upload_folder.py",
    expected=[
        r"task '\w+' of type '(send' failed .*: HTTPError|pack' failed .*: \w+Error) at .*",
        # Python has this hidden warning for each refusal that urlopen raises.
        r"(?s).*ResourceWarning: Implicitly cleaning up <HTTPError .*",
    ],
)
def test_the_report_names_what_failed_and_the_next_run_sends_only_that(tmp_path, serve, upload):
    first, second = serve(), serve()
    # More refusals than attempts.
    first.refusals["a.txt"] = [429] * 9
    second.refusals["b.txt"] = [403]
    (tmp_path / "empty").touch()

    assert outcome(upload(first, second)) == (
        1,
        [
            "12 of 12 tasks, 3 failed",
            f"send a.txt to {first.url}: HTTP Error 429: Too Many Requests",
            f"send b.txt to {second.url}: HTTP Error 403: Forbidden",
            "pack empty: the file is empty or larger than 100 MB",
        ],
    )

    (tmp_path / "empty").write_bytes(b"filled")
    assert outcome(upload(first, second)) == (0, ["12 of 12 tasks, 0 failed"])
    assert first.received == second.received == once({**FILES, "empty": b"filled"})


@needs_posix
def test_ctrl_c_finishes_the_running_uploads_and_the_next_run_sends_the_rest(serve, upload):
    server = serve()
    server.may_answer.clear()
    process = upload(server)
    assert server.has_received.wait(PATIENCE)

    process.send_signal(signal.SIGINT)
    server.may_answer.set()

    assert outcome(process) == (1, ["interrupted; run it again to resume"])
    assert outcome(upload(server)) == (0, ["6 of 6 tasks, 0 failed"])
    assert server.received == once(FILES)


def test_an_upload_that_a_kill_left_unconfirmed_is_repeated(serve, upload):
    server = serve()
    server.may_answer.clear()
    process = upload(server)
    assert server.has_received.wait(PATIENCE)
    unconfirmed = next(iter(server.received.copy()))

    process.kill()
    process.wait()
    server.may_answer.set()

    assert outcome(upload(server)) == (0, ["6 of 6 tasks, 0 failed"])
    assert {name: contents[-1] for name, contents in server.received.items()} == FILES
    assert len(server.received[unconfirmed]) == 2


def test_it_has_fewer_than_a_hundred_lines():
    assert len(PROGRAM.read_text("utf-8").splitlines()) < 100
