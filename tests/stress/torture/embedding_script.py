"""A script that prints a vector for each text in `texts.json`. Its argument is the port of an `embedding_server`."""

import json
import os
import sys
from http.client import HTTPConnection
from pathlib import Path

from durable_queue import batched, run, task

SIZE, SLOTS = 100, 4


@task(cache=True)
@batched(SIZE)
def embed(texts: list[str], port: int) -> list[list[float]]:
    connection = HTTPConnection("127.0.0.1", port)
    try:
        connection.request("POST", f"/{os.getpid()}", json.dumps(texts))
        return json.load(connection.getresponse())
    finally:
        connection.close()


if __name__ == "__main__":
    texts = json.loads(Path("texts.json").read_text())
    vectors = run(
        [embed.bind(text, int(sys.argv[1])) for text in texts], "state.db", max_concurrent_tasks=SLOTS
    )
    print(json.dumps(vectors))
