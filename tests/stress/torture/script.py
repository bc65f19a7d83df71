"""A script with cached and uncached functions, and a story of five runs with edits between them.

Each function writes the name of its call to the file `calls`. All paths are relative to the working directory.
"""

from pathlib import Path
from typing import NamedTuple

from durable_queue import task

CALLS = "calls"
CORRUPT = "corrupt"
UNCACHED = {"root", "announce", "publish"}


def note(name: str) -> None:
    with Path(CALLS).open("a") as file:
        file.write(f"{name}\n")


def sources() -> list[Path]:
    return sorted(Path().glob("?.in"))


@task
def root(name: str) -> str:
    note(name)
    loud = {one.stem: shout.bind(f"shout {one.stem}", one, one.with_suffix(".out")) for one in sources()}
    texts = [read.bind(f"read {stem}", call.output).output for stem, call in loud.items()]
    # This completes at a start that fails, so the next start has a settled call.
    first = announce.bind("announce", texts[0]).output
    return publish.bind("publish", first, join.bind("join", texts).output).output


@task(cache=True, retries=0)
def shout(name: str, source: Path, target: Path) -> Path:
    note(name)
    if source.read_text() == CORRUPT:
        raise ValueError("told to fail")
    target.write_text(source.read_text().upper())
    return target


@task(cache=True)
def read(name: str, source: Path) -> str:
    note(name)
    return source.read_text()


@task(cache=True)
def join(name: str, texts: list[str]) -> str:
    note(name)
    return " ".join(texts)


@task
def announce(name: str, text: str) -> str:
    note(name)
    return f"{text}:"


@task
def publish(name: str, title: str, text: str) -> str:
    note(name)
    return f"{title} {text}"


class Act(NamedTuple):
    """One run of the story.

    Attributes:
        edits: the files that are written before it; None deletes one.
        calls: the calls that it makes if nothing kills it. All others are hits, or are settled.
        result: what the plain program returns; None if it fails.
    """

    edits: dict[str, str | None]
    calls: set[str]
    result: str | None


def _both_stages(stems: str) -> set[str]:
    return {f"{stage} {stem}" for stage in ("shout", "read") for stem in stems}


STORY = {
    "first": Act(
        {"a.in": CORRUPT, "b.in": "b", "c.in": "c", "d.in": "d", "e.in": "e"},
        {"root", "shout a", *_both_stages("bcde")},
        None,
    ),
    "failing-again": Act(
        {"a.in": "a", "f.in": CORRUPT},
        {"root", "announce", "shout f", *_both_stages("a")},
        None,
    ),
    "returning": Act({"f.in": "f"}, {"root", "join", "publish", *_both_stages("f")}, "A: A B C D E F"),
    # The deleted file is made again with the same contents, so the call that reads it stays a hit.
    "changed": Act(
        {"c.in": "cc", "f.out": None}, {"join", "shout f", *UNCACHED, *_both_stages("c")}, "A: A B CC D E F"
    ),
    "unchanged": Act({}, UNCACHED, "A: A B CC D E F"),
}
