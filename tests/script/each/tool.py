"""A script with `run_each`, whose calls and whose loop wait for files. The first argument says how it loops."""

import asyncio
import os
import sys

from durable_queue import run_each, task
from tests.script.tool import cached, encode, note


@task(cache=True, run_in="process")
def process_id(name: str) -> int:
    note(name)
    return os.getpid()


def results():
    functions = {"encode": encode, "process": process_id}
    return run_each((functions.get(name, cached).bind(name) for name in sys.argv[2:]), "tool.db")


def use(result):
    print(result == os.getpid() if isinstance(result, int) else result, flush=True)
    note(f"use_{result}")


async def use_all(results):
    for result in results:
        use(result)


if __name__ == "__main__":
    if sys.argv[1] == "plain":
        for result in results():
            use(result)
    elif sys.argv[1] == "in asyncio.run":
        asyncio.run(use_all(results()))
    elif sys.argv[1] == "with asyncio.run":
        for result in results():
            asyncio.run(use_all([result]))
    elif sys.argv[1] == "catching":
        for result in results():
            try:
                use(result)
            except KeyboardInterrupt:
                print("skipped", flush=True)
    else:
        kept = results()
        try:
            for result in kept:
                use(result)
                if sys.argv[1] == "break":
                    break
        except KeyboardInterrupt:
            # As in a notebook, the program lives on, and so does the generator.
            note("living_on")
