"""Sends the column "text" of a CSV file to a paid API, and adds the columns "answer" and "error". Needs httpx.

API_URL=https://api.example.com API_KEY=... python ask_api.py reviews.csv answers.csv --limit 10
"""

import argparse
import csv
import os
import sys
import time
from pathlib import Path

import httpx

from durable_queue import PollingGate, RateLimit, TaskContext, run, task

MODEL = "small"
PROMPT = "Is this review positive or negative? {text}"

client = httpx.Client(
    base_url=os.environ["API_URL"], headers={"Authorization": f"Bearer {os.environ['API_KEY']}"}, timeout=60
)
paused_until = 0.0


class ThrottledError(Exception):
    """The API wants a pause."""


def is_temporary(error: BaseException) -> bool:
    """Return whether another attempt may succeed."""
    if isinstance(error, httpx.HTTPStatusError):
        return error.response.is_server_error or error.response.status_code == 429
    return isinstance(error, httpx.TransportError)


@task(
    cache=True,
    rate_limit=RateLimit(500, per=60),
    retries=3,
    retry_if=is_temporary,
    requires={"api"},
    defer_on={ThrottledError: "api"},
)
def ask(text: str) -> dict[str, str]:
    """Return the new cells of one row."""
    global paused_until
    response = client.post("/answers", json={"model": MODEL, "prompt": PROMPT.format(text=text)})
    if response.status_code == 401:
        sys.exit("The API has refused API_KEY.")
    if response.status_code == 429:
        seconds = response.headers.get("Retry-After", "")
        paused_until = max(paused_until, time.monotonic() + (int(seconds) if seconds.isdigit() else 30))
        if TaskContext.current().record.last_failure is None:  # a later 429 uses up a retry
            raise ThrottledError
    if response.status_code in (400, 413, 422):  # the API will never accept this row
        return {"error": f"{response.status_code} {response.text}"}
    return {"answer": response.raise_for_status().json()["answer"]}


def main() -> None:
    """Read the rows, ask the API, and write the rows with their answers."""
    parser = argparse.ArgumentParser(description="Ask an API about each row of a CSV file.")
    parser.add_argument("source", type=Path)
    parser.add_argument("target", type=Path)
    parser.add_argument("--limit", type=int, help="take only so many rows")
    arguments = parser.parse_args()

    # Excel begins a UTF-8 file with a byte order mark, and needs one to read such a file.
    with arguments.source.open(encoding="utf-8-sig", newline="") as file:
        reader = csv.DictReader(file, restval="")
        columns, rows = reader.fieldnames or [], list(reader)[: arguments.limit]
    if "text" not in columns:
        parser.error(f'{arguments.source} has no column "text"')

    gate = PollingGate(lambda: time.monotonic() >= paused_until, every=0.5)
    calls = [ask.bind(row["text"]).output_or({"error": "no answer yet, run again"}) for row in rows]
    replies = run(calls, "answers.db", gates={"api": gate}, max_concurrent_tasks=4)

    with arguments.target.open("w", encoding="utf-8-sig", newline="") as file:
        writer = csv.DictWriter(file, [*columns, "answer", "error"])
        writer.writeheader()
        writer.writerows(row | reply for row, reply in zip(rows, replies, strict=True))
    errors = sum("error" in reply for reply in replies)
    print(f"Wrote {len(rows)} rows to {arguments.target}, {errors} with an error.")


if __name__ == "__main__":
    main()
