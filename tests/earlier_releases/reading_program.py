"""Cached functions whose digests or entry names differ since 0.10.0. Each call prints the name of its function."""

import decimal
import hashlib
import http.client
import os
import sys
from pathlib import Path
lazy from textwrap import dedent

import space.text

from durable_queue import forget, run, task

CACHE = True
LANGUAGE = "French"
PROMPT = t"in {LANGUAGE}"
CLIENT = http.client.HTTPConnection("example.invalid")
CONTEXT = decimal.Context(prec=3)
MODEL = hashlib.sha256(b"weights")
HEADERS = {"Authorization": "Bearer first"}
TEMPLATE = Path("template.txt")


def paid(name, *_):
    print(name)
    return name


@task(cache=CACHE)
def ordinary(text: str, file: Path) -> str:
    return paid("ordinary", text, file.read_text(), TEMPLATE.read_text(), dedent(text))


@task(cache=CACHE)
def secret(api_key: str = "first") -> str:
    return paid("secret", os.environ["API_KEY"], HEADERS, CLIENT, api_key)


@task(cache=CACHE)
def default(text: str, language: str = "en", size: int = 1) -> str:
    return paid("default", text, language, size)


@task(cache=CACHE)
def values() -> str:
    return paid("values", PROMPT, CONTEXT)


@task(cache=CACHE)
def model(text: str) -> str:
    return paid("model", MODEL, text)


@task(cache=CACHE)
def late() -> str:
    import helper  # noqa: PLC0415 - that is the point

    return paid("late", helper.clean("a"))


@task(cache=CACHE)
def namespace() -> str:
    return paid("namespace", space.text.clean("a"))


@task(cache=CACHE)
def constant() -> str:
    return paid("constant", Path("prompt.txt").read_text())


@task(cache=CACHE)
def joined() -> str:
    return paid("joined", Path("prompts", "ask.txt").read_text())


@task(cache=CACHE)
def argument(name: str) -> str:
    return paid("argument", Path(name).read_text())


class Tool:
    def __init__(self):
        self.api_key, self.rate = "first", 1

    @task(cache=CACHE)
    def method(self) -> str:
        return paid("method", self.api_key, self.rate)


if __name__ == "__main__":
    calls = [ordinary.bind("a", Path("source.txt")), secret.bind(), default.bind("a", language="en")]
    calls += [values.bind(), model.bind("a"), late.bind(), namespace.bind(), constant.bind(), joined.bind()]
    calls += [argument.bind("source.txt"), Tool().method.bind()]
    if "forget" in sys.argv:
        print(forget(default.bind("a"), "tool.db"))
    run(calls, "tool.db", max_concurrent_tasks=1)
