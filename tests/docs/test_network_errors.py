"""The classes of errors that the manual names, against real HTTP clients."""

import ast
import re
import socket
import urllib.error
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, HTTPServer
from pkgutil import resolve_name
from threading import Thread

import pytest

from durable_queue import BlockingQueue, FakeQueueClock, ManualGate, MemoryQueueStorage, TaskStatus, task
from tests.docs.pages import PAGES, ROOT, blocks

pytestmark = pytest.mark.integration

GUIDE = ROOT / "docs" / "how-to" / "when-tasks-fail.md"
EXAMPLES = ROOT / "docs" / "examples"
CLIENTS = {"urllib": "urllib.request.urlopen", "requests": "requests.get", "httpx": "httpx.get"}


@pytest.fixture(params=["refusing", "silent", "cut"])
def url(request, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    if request.param == "cut":
        with HTTPServer(("127.0.0.1", 0), HalfAnswer) as server:
            Thread(target=server.serve_forever, args=[0.01]).start()
            yield f"http://127.0.0.1:{server.server_port}/cut"
            server.shutdown()
        return
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        if request.param == "silent":
            server.listen()
        yield f"http://127.0.0.1:{server.getsockname()[1]}/"


class HalfAnswer(BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nhalf")


def status_after_one_attempt(client, url, **options):
    get = resolve_name(CLIENTS[client])

    @task(**options)
    def fetch() -> None:
        answer = get(url, timeout=30 if url.endswith("cut") else 0.02)
        with answer:  # only urllib gets this far, because it reads the body later
            answer.read()

    gates = {"network": ManualGate()}
    with BlockingQueue(MemoryQueueStorage(), tasks=[fetch], gates=gates, clock=FakeQueueClock()) as queue:
        task_id = queue.enqueue(fetch.bind())
        queue.drain()
        return queue.get_task(task_id).status


@pytest.mark.parametrize("client", CLIENTS)
def test_the_classes_of_the_table_match_a_server_that_is_away(client, url):
    """S14.6."""
    [cell] = re.findall(rf"^\| {client} \|(.*?)\|", GUIDE.read_text("utf-8"), re.MULTILINE)
    names = [name if "." in name else f"builtins.{name}" for name in re.findall(r"`(.*?)`", cell)]
    defer_on = dict.fromkeys(map(resolve_name, names), "network")

    assert status_after_one_attempt(client, url, defer_on=defer_on) is TaskStatus.PENDING
    assert status_after_one_attempt(client, url, defer_on={ConnectionError: "network"}) is TaskStatus.FAILED


@pytest.mark.parametrize(
    ("file", "client"),
    [(GUIDE, "urllib"), (EXAMPLES / "upload_folder.py", "urllib"), (EXAMPLES / "ask_api.py", "httpx")],
)
def test_the_samples_retry_when_the_server_is_away(file, client, url):
    """S5.2."""
    if file.stem == "upload_folder" and url.endswith("cut"):
        pytest.skip("this example does not read the body of an answer")
    source = file.read_text("utf-8")
    if file is GUIDE:
        [source] = [block.code for block in blocks(file) if "def is_temporary" in block.code]
    [function] = [node for node in ast.parse(source).body if getattr(node, "name", "") == "is_temporary"]
    names = {
        "HTTPError": urllib.error.HTTPError,
        "HTTPException": HTTPException,
        "httpx": resolve_name("httpx"),
    }
    exec(ast.unparse(function), names)

    status = status_after_one_attempt(client, url, retries=1, retry_if=names["is_temporary"])
    assert status is TaskStatus.RETRY_SCHEDULED


def test_no_sample_expects_the_builtin_connection_error():
    mistake = re.compile(r"isinstance\(error, ConnectionError\)|defer_on=\{ConnectionError")
    files = [*PAGES, *EXAMPLES.glob("*.py"), *(ROOT / "durable_queue").rglob("*.py")]

    assert [file for file in files if mistake.search(file.read_text("utf-8"))] == []
