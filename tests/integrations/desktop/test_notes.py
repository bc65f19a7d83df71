"""What users do to the notes program of docs/how-to/desktop-programs.md. It runs on a fake clock."""

import threading
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from durable_queue import BlockingQueue
from tests.docs.quiet import twice_without_warnings
from tests.helpers.platforms import needs_linux
from tests.helpers.waiting import until
from tests.integrations.desktop.programs import DEADLINE, Program

pytestmark = needs_linux


class Uploads(BaseHTTPRequestHandler):
    def do_PUT(self):
        assert self.headers["Content-Type"] == "text/plain"
        self.server.texts.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.server.answers.wait()
        with suppress(ConnectionError):
            self.send_response(self.server.status)
            self.end_headers()

    def log_message(self, *arguments):
        pass


class Server(ThreadingHTTPServer):
    """Has a port, but refuses connections until `go_online`. It answers an upload once `answers` is set."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Uploads, bind_and_activate=False)
        self.server_bind()
        self.texts, self.status, self.answers = [], 204, threading.Event()
        self.answers.set()
        self.thread = threading.Thread(target=self.serve_forever, args=[0.02])

    def go_online(self):
        self.server_activate()
        self.thread.start()


@pytest.fixture
def offline():
    with Server() as server:
        yield server
        server.answers.set()
        if server.thread.is_alive():
            server.shutdown()
            server.thread.join()


@pytest.fixture
def server(offline):
    offline.go_online()
    return offline


class Notes(Program):
    driver = "tests.integrations.desktop.notes_driver"

    def text(self):
        return self.do("look")["text"]


@pytest.fixture
def start(tmp_path, offline, display):
    """Start the program at some second of the fake clock."""
    default = f"http://127.0.0.1:{offline.server_port}/note"
    with ExitStack() as programs:
        yield lambda at=0, url=default: programs.enter_context(
            Notes(url, tmp_path, SECONDS=str(at), DISPLAY=display)
        )


def test_it_uploads_after_a_pause_and_once_a_minute(start, server):
    notes = start()
    notes.do("wait", 10)
    assert server.texts == [], "an empty window must not overwrite the server's note"

    for key in "buy milk":
        notes.do("type", key)
        notes.do("wait", 2.5)
    notes.says("Due in 1 s")
    assert server.texts == []
    notes.do("wait", 0.5)
    assert server.texts == ["buy milk"]
    notes.says("Uploaded")

    for _ in range(70):
        notes.do("type", "x")
        notes.do("wait", 2)
    notes.do("wait", 1)
    assert server.texts == ["buy milk" + "x" * keys for keys in (0, 30, 60, 70)]


@twice_without_warnings("notes.py")
def test_a_waiting_upload_survives_a_kill_and_a_close(start, server):
    notes = start()
    notes.do("type", "buy")
    notes.kill()

    notes = start(at=10)
    assert notes.text() == "buy"
    notes.says("Uploaded")  # the clock stands still, so this is the stored task
    notes.do("close", " milk")
    notes.ends_cleanly()
    assert server.texts == ["buy"]

    notes = start(at=20)
    assert notes.text() == "buy milk"
    notes.says("Uploaded")
    notes.do("wait", 100)
    assert server.texts == ["buy", "buy milk"]


def stored_texts(folder):
    with BlockingQueue(folder / "notes.db", start=False) as queue:
        return [one.payload["text"] for one in queue.get_tasks()]


@pytest.mark.parametrize(("ending", "status"), [("close", 0), ("abort", 3)])
def test_the_last_edit_is_stored_however_the_main_loop_ends(start, tmp_path, ending, status):
    notes = start()
    notes.send(ending, "buy")

    assert notes.process.wait(DEADLINE) == status
    assert stored_texts(tmp_path) == [(tmp_path / "note.txt").read_text()] == ["buy"]


def test_a_close_waits_for_a_busy_helper(start, tmp_path):
    notes = start()
    notes.do("stall")
    notes.do("type_ahead", "buy")
    notes.do("close")

    notes.ends_cleanly()
    assert stored_texts(tmp_path) == ["buy"]


def test_a_last_edit_that_cannot_be_saved_is_an_error(start, tmp_path):
    notes = start()
    (tmp_path / "note.new").mkdir()
    notes.do("close", "buy")

    assert notes.process.wait(DEADLINE) == 1
    assert "IsADirectoryError" in notes.process.stderr.read()


@pytest.mark.long
def test_a_text_that_reached_only_the_file_is_uploaded(start, server, tmp_path):
    notes = start()
    notes.do("type", "old")
    notes.kill()
    (tmp_path / "note.txt").write_bytes("crème\nbrûlée\n".encode())

    notes = start(at=10)
    notes.do("wait", 3)
    assert server.texts[-1] == notes.text() == "crème\nbrûlée\n"


@pytest.mark.long
def test_a_hundred_edits_in_an_hour_offline_upload_two_versions(start, offline):
    notes = start()
    for _ in range(100):
        notes.do("type", "x")
        notes.do("wait", 36)
    notes.says(" s: <urlopen error")

    offline.go_online()
    notes.do("wait", 30)
    assert offline.texts == ["x", "x" * 100]
    notes.says("Uploaded")


@pytest.mark.long
def test_a_wrong_address_does_not_hold_up_the_next_start(start, server):
    notes = start(url="misspelt")
    notes.do("type", "buy")
    notes.do("wait", 3)
    notes.says("unknown url type")
    notes.kill()

    start(at=100).says("Uploaded")
    assert server.texts == ["buy"]


@pytest.mark.long
def test_after_a_refusal_the_current_text_is_uploaded(start, server):
    server.status = 403
    notes = start()
    for keys in "buy", " milk":
        notes.do("type", keys)
        notes.do("wait", 100)
    notes.says("Failed: HTTP Error 403")
    notes.kill()

    server.status = 429
    notes = start(at=300)
    notes.do("wait", 3)
    notes.says("Retrying in 30 s: HTTP Error 429")
    server.status = 204
    notes.do("wait", 30)
    notes.says("Uploaded")
    assert server.texts == ["buy", *["buy milk"] * 3]


def test_the_label_drops_an_error_while_the_retry_runs(start, server):
    server.status = 429
    notes = start()
    notes.do("type", "buy")
    notes.do("wait", 3)
    notes.says("HTTP Error 429")
    server.answers.clear()
    notes.do("tick", 30)
    notes.says("Running")
    assert notes.do("look")["notice"] == "Running"


@pytest.mark.long
def test_an_upload_that_a_close_interrupts_is_repeated_before_the_newer_text(start, server, tmp_path):
    server.answers.clear()
    notes = start()
    notes.do("type", "buy")
    notes.do("tick", 3)
    until(lambda: server.texts)
    notes.do("close", " milk")
    notes.ends_cleanly()

    server.answers.set()
    notes = start(at=100)
    notes.says("Uploaded")
    assert server.texts == ["buy", "buy", "buy milk"]


def test_a_text_that_cannot_be_saved_is_not_shown_as_uploaded(start, server, tmp_path):
    notes = start()
    (tmp_path / "note.new").mkdir()
    notes.do("type", "buy")
    notes.says("Not saved")

    (tmp_path / "note.new").rmdir()
    notes.do("type", " milk")
    notes.do("wait", 3)
    notes.says("Uploaded")
    assert server.texts == ["buy milk"]
