"""A script with cached functions of many kinds, which runs with this release and with 0.4.0.

It prints the calls that it has paid for. The test copies it, and edits the copy.
"""

import dataclasses
import enum
import os
import sys
from pathlib import Path

from cached_helpers import shout

from durable_queue import run, task
from durable_queue.encryption import Keys

MODEL = "small"
PROMPT = Path("prompt")
NORMALISE = str.lower


class Size(enum.Enum):
    SMALL = 1


@dataclasses.dataclass
class Row:
    number: int
    size: Size


@task(cache=True)
def ask(row: Row, prefix: str = "") -> str:
    os.write(1, b"ask ")
    return shout(NORMALISE(f"{prefix}{MODEL} {PROMPT.read_text()} {row.number}"))


@task(cache=True, version=2)
async def copy(source: Path, name: str) -> Path:
    os.write(1, b"copy ")
    Path(name).write_text(source.read_text())  # noqa: ASYNC240
    return Path(name)


class Tool:
    def __init__(self):
        self.factor = 2

    @task(cache=True)
    def times(self, number: int) -> int:
        os.write(1, b"times ")
        return self.factor * number


tool = Tool()


@task
def everything() -> tuple[list[str], Path, int]:
    answers = [ask.bind(Row(number, Size.SMALL)).output for number in range(2)]
    return answers, copy.bind(Path("source"), "target").output, tool.times.bind(3).output


if __name__ == "__main__":
    options = {"encryption": Keys(sys.argv[2:])} if sys.argv[2:] else {}
    answers, _, product = run(
        everything.bind(), sys.argv[1], tasks=[everything, ask, copy, tool.times], **options
    )
    print("->", *answers, product)
