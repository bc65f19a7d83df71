"""A small HTTP client, and the tasks that the tests look at."""

import html
import re
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode, urlsplit

import attrs

from tests.helpers.support import Other, Work


@attrs.frozen
class Answer:
    status: int
    headers: object
    body: str

    @property
    def text(self):
        return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", self.body)).split())

    @property
    def names(self):
        return self.find('class="title[ "][^>]*>([^<]*)')

    @property
    def actions(self):
        return self.find('method="post" action="([^"]*)')

    def find(self, pattern):
        return [html.unescape(found) for found in re.findall(pattern, self.body)]


class Client:
    """Requests to one dashboard; it follows no redirect."""

    def __init__(self, address):
        self.address = address
        self.base = address.partition("?")[0]
        _, self.host, self._prefix, query, _ = urlsplit(address)
        self.cookie = ""
        if query:
            self.cookie = self.get(f"?{query}").headers["Set-Cookie"].partition(";")[0]

    def get(self, page="", headers=None, method="GET", **query):
        path = self._prefix + page.removeprefix("./") + (f"?{urlencode(query)}" if query else "")
        with closing(HTTPConnection(self.host, timeout=60)) as connection:
            connection.request(method, path, headers={"Cookie": self.cookie, **(headers or {})})
            response = connection.getresponse()
            return Answer(response.status, response.headers, response.read().decode())

    def post(self, page="change", **query):
        return self.get(page, {"Origin": f"http://{self.host}"}, "POST", **query)

    def change_all(self, verb, **filters):
        return self.post(*self.get("confirm", verb=verb, **filters).actions)


def failed_branch(queue):
    """Run fetch, 12 photos, upload (which fails the first time), publish and notify; return the ids by name."""
    errors = [ConnectionError("the secret host is down")]

    async def upload(task, context):
        if errors:
            raise errors.pop()
        return "receipt"

    queue.register(Other, upload)
    ids = {}

    def add(name, task, *needs):
        ids[name] = queue.enqueue(task, name=name, group="shop", depends_on=[ids[one] for one in needs])
        return name

    add("fetch", Work())
    add("upload", Other(987654321), *[add(f"photo {n}", Work(n), "fetch") for n in range(12)])
    add("notify", Work(), add("publish", Work(), "upload"))
    queue.start()
    queue.drain()
    return ids
