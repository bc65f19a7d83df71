"""An HTTP server on loopback that answers texts with vectors, records each request, and chooses when to kill a client.

The path of a request is the process id of its client. So a request that is read after a kill still counts for its run.
"""

import json
import threading
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple


class Plan(NamedTuple):
    """When a client is to be killed.

    Attributes:
        answered: how many of its requests get an answer. All later ones stay open.
        left_open: how many of those must have arrived. With 0, the kill comes just after the last answer.
    """

    answered: int
    left_open: int


def vector_of(text: str) -> list[float]:
    return [float(len(text)), float(zlib.crc32(text.encode()))]


class Server(ThreadingHTTPServer):
    """The server.

    Attributes:
        plan: for the next client; None answers all its requests.
        requests: by process id, the texts of each request.
    """

    request_queue_size = 32
    daemon_threads = False

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.plan: Plan | None = None
        self.requests: defaultdict[int, list[list[str]]] = defaultdict(list)
        self._plans: dict[int, Plan | None] = {}
        self._answers: Counter[int] = Counter()
        self._changed = threading.Condition()

    def is_time_to_kill(self, pid: int, *, within: float) -> bool:
        """Wait some seconds for the moment of the plan, and return whether it has come."""
        plan = self.plan
        with self._changed:
            return self._changed.wait_for(
                lambda: self._answers[pid] == plan.answered and len(self.requests[pid]) >= sum(plan), within
            )

    def note_request(self, pid: int, texts: list[str]) -> bool:
        """Record a request, and return whether to answer it."""
        with self._changed:
            self.requests[pid].append(texts)
            self._changed.notify_all()
            plan = self._plans.setdefault(pid, self.plan)
            return plan is None or len(self.requests[pid]) <= plan.answered

    def note_answer(self, pid: int) -> None:
        with self._changed:
            self._answers[pid] += 1
            self._changed.notify_all()


class _Handler(BaseHTTPRequestHandler):
    server: Server

    def handle(self) -> None:
        # A kill may cut a request off anywhere.
        with suppress(ConnectionError):
            super().handle()

    def do_POST(self) -> None:
        length = int(self.headers.get("Content-Length") or 0)
        body = self.rfile.read(length)
        if not 0 < length == len(body):
            return
        pid, texts = int(self.path[1:]), json.loads(body)
        if not self.server.note_request(pid, texts):
            # Returns when the client has died.
            self.rfile.read()
            return
        answer = json.dumps([vector_of(text) for text in texts]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)
        self.server.note_answer(pid)

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def serving() -> Iterator[Server]:
    """Run a server. After the block, it has no thread left that could add to its record."""
    with Server() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
