"""A server for the guide "Work offline", which honours idempotency keys and fails on demand."""

import json
import socket
import threading
from collections import defaultdict
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class TodoServer:
    """Listens on loopback between `start` and `stop`, always on the same port.

    Attributes:
        fate: gets the body of a request. It returns a status, "lost request", "lost answer" or "cut answer".
        requests: the idempotency key and the body of every request.
        applied: for each path, the bodies that have had an effect. A new item counts under its own path.
    """

    def __init__(self):
        self.fate = lambda body: 200
        self.requests, self.applied = [], defaultdict(list)
        self._answers, self._lock, self._port = {}, threading.Lock(), 0

    def start(self):
        self._http = _Listener(("127.0.0.1", self._port), _Handler)
        self._http.receive, self._port = self._receive, self._http.server_port
        self.url = f"http://127.0.0.1:{self._port}"
        threading.Thread(target=self._http.serve_forever, args=(0.01,)).start()

    def stop(self):
        self._http.shutdown()
        self._http.server_close()

    def count(self):
        """Return how many requests have had an effect."""
        return len(self._answers)

    def _receive(self, path, key, body):
        self.requests.append((key, body))
        fate = self.fate(body)
        with self._lock:
            if fate in (200, "lost answer", "cut answer") and key not in self._answers:
                new_id = len(self.applied)
                self.applied[f"/items/{new_id}" if path == "/items" else path].append(body)
                self._answers[key] = {"id": new_id}
        return fate, json.dumps(self._answers.get(key)).encode()


class _Listener(ThreadingHTTPServer):
    request_queue_size = socket.SOMAXCONN


class _Handler(BaseHTTPRequestHandler):
    def handle(self):
        with suppress(ConnectionError, json.JSONDecodeError):  # the client may be killed in mid-request
            super().handle()

    def do_HEAD(self):
        self.send_error(404)

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        fate, answer = self.server.receive(self.path, self.headers["Idempotency-Key"], body)
        if fate not in ("lost request", "lost answer"):
            self.send_response(200 if fate == "cut answer" else fate)
            self.send_header("Content-Length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer[:3] if fate == "cut answer" else answer)

    def do_PATCH(self):
        self.do_POST()

    def log_message(self, *args):
        pass
