"""A paid API on loopback. It notes each request, and can hold or refuse the requests that a test chooses."""

import json
import math
import threading
import time
from collections import Counter
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple


class Request(NamedTuple):
    text: str
    arrived: float


def answer_to(model, prompt):
    return f"{model} says: {prompt}"


class PaidApi(ThreadingHTTPServer):
    """A prompt is a question, a question mark, a space and the text of a row.

    Attributes:
        key: the only key that it accepts.
        requests: in the order of their arrival.
        faults: by text, the status and the headers of the next replies. The status None drops the connection.
        refusal: the body of those replies.
        quota: how many requests it answers before it asks for a pause of a second; None for any number.
        throttle: one of `THROTTLES`, or None.
        periods: for each quota that has begun, how many requests it has answered and refused.
    """

    request_queue_size = 32

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.key = "first key"
        self.requests = []
        self.faults = {}
        self.refusal = "not this one"
        self.quota = self.throttle = None
        self.periods = []
        self._period_ends_at = 0
        self._held = set()
        self._changed = threading.Condition()

    def texts(self):
        return sorted(request.text for request in self.requests)

    def hold(self, texts):
        """Keep back the replies for these texts, and let all others go."""
        with self._changed:
            self._held = set(texts)
            self._changed.notify_all()

    def reply_to(self, authorization, model, prompt):
        text = prompt.partition("? ")[2]
        with self._changed:
            self.requests.append(Request(text, time.monotonic()))
            self._changed.wait_for(lambda: text not in self._held)
            if self.quota is not None and not self._is_within_quota():
                return 429, {"Retry-After": "1"}, "too many"
            if self.throttle is not None and (wait := self.throttle(time.monotonic())):
                return 429, {"Retry-After": str(math.ceil(wait * 1000) / 1000)}, "too many"
        if authorization != f"Bearer {self.key}":
            return 401, {}, "wrong key"
        if self.faults.get(text):
            return *self.faults[text].pop(0), self.refusal
        return 200, {}, json.dumps({"answer": answer_to(model, prompt)})

    def _is_within_quota(self):
        # A period ends a second after its quota is used up, so that a slow machine is throttled too.
        if time.monotonic() >= self._period_ends_at:
            self.periods.append(Counter())
            self._period_ends_at = math.inf
        period = self.periods[-1]
        is_within = period["answered"] < self.quota
        period["answered" if is_within else "refused"] += 1
        if not is_within:
            self._period_ends_at = min(self._period_ends_at, time.monotonic() + 1)
        return is_within


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status, headers, body = self.server.reply_to(self.headers["Authorization"], **asked)
        if status is None:
            return
        with suppress(ConnectionError):  # the tool was killed
            self.send_response(status)
            for name, value in {**headers, "Content-Length": len(body)}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


@contextmanager
def serving():
    with PaidApi() as api:
        thread = threading.Thread(target=api.serve_forever, args=[0.02])
        thread.start()
        try:
            yield api
        finally:
            api.hold([])
            api.shutdown()
            thread.join()
