"""What a command-line tool pays, from the start of Python to its end, beside the same tool with huey or joblib."""

from __future__ import annotations

import io
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import attrs
from PIL import Image

from tests.stress.benchmarks.measuring import (
    Row,
    Table,
    alternate,
    at_most,
    duration,
    fresh_folder,
    median,
    rounds,
)
from tests.stress.benchmarks.whole_process import (
    TELL_MEMORY,
    WITHOUT_OPTIONAL_PACKAGES,
    Cost,
    megabytes,
    run_script,
)

_ROUNDS: Final = 5
"""More than elsewhere, because a process that lasts a tenth of a second feels every disturbance."""

_TASK: Final = """
from durable_queue import run, task

@task
def add(a: int, b: int) -> int:
    return a + b
"""

_HUEY_TASK: Final = """
from huey import SqliteHuey

huey = SqliteHuey(filename="huey.db", fsync=True)

@huey.task()
def add(a, b):
    return a + b
"""

_COUNT: Final = """
from pathlib import Path
from durable_queue import run, task

@task(cache=True)
def words_in(file: Path) -> int:
    return len(file.read_text().split())

@task
def added(numbers: list[int]) -> int:
    return sum(numbers)

@task
def words_below(folder: Path) -> int:
    return added.bind([words_in.bind(file).output for file in sorted(folder.iterdir())]).output

print(run(words_below.bind(Path("texts")), "count.db", max_concurrent_tasks=4))
"""

_JOBLIB_COUNT: Final = """
from pathlib import Path
import joblib

# joblib does not look at the file, so the time of its last change is an argument.
@joblib.Memory("joblib", verbose=0).cache
def words_in(file, changed_at):
    return len(file.read_text().split())

files = sorted(Path("texts").iterdir())
# With calls this short, joblib is fastest without threads.
parallel = joblib.Parallel(n_jobs=1)
print(sum(parallel(joblib.delayed(words_in)(file, file.stat().st_mtime_ns) for file in files)))
"""

_SHRINK: Final = """
from pathlib import Path
from PIL import Image

def shrink(photo, folder):
    folder.mkdir(exist_ok=True)
    with Image.open(photo) as image:
        image.thumbnail((400, 400))
        image.save(folder / photo.name)
    return folder / photo.name
"""

_THUMBNAILS: Final = """
from durable_queue import run, task

@task(cache=True)
def thumbnail(photo: Path) -> Path:
    return shrink(photo, Path("ours"))

@task
def counted(files: list[Path]) -> int:
    return sum(file.exists() for file in files)

@task
def gallery(folder: Path) -> int:
    return counted.bind([thumbnail.bind(photo).output for photo in sorted(folder.iterdir())]).output

print(run(gallery.bind(Path("photos")), "gallery.db", max_concurrent_tasks=4))
"""

_JOBLIB_THUMBNAILS: Final = """
import joblib

@joblib.Memory("joblib", verbose=0).cache
def thumbnail(photo, changed_at):
    return shrink(photo, Path("theirs"))

photos = sorted(Path("photos").iterdir())
parallel = joblib.Parallel(n_jobs=4, prefer="threads")
files = parallel(joblib.delayed(thumbnail)(photo, photo.stat().st_mtime_ns) for photo in photos)
print(sum(file.exists() for file in files))
"""


@attrs.frozen(kw_only=True)
class _Tool:
    """One program, written with this queue and with another library.

    Attributes:
        ours: its source with this queue.
        peer: the name of the other library.
        theirs: its source with that library.
    """

    ours: str
    peer: str
    theirs: str


_DEFINING: Final = _Tool(ours=_TASK, peer="huey", theirs=_HUEY_TASK)
_ADDING: Final = _Tool(
    ours=_TASK + "print(run(add.bind(1, 2), 'add.db'))",
    peer="huey",
    theirs=_HUEY_TASK + "result = add(1, 2)\nhuey.execute(huey.dequeue())\nprint(result.get())",
)
_COUNTING: Final = _Tool(ours=_COUNT, peer="joblib", theirs=_JOBLIB_COUNT)
_SHRINKING: Final = _Tool(ours=_SHRINK + _THUMBNAILS, peer="joblib", theirs=_SHRINK + _JOBLIB_THUMBNAILS)


def tables(quick: bool) -> Iterator[Table]:
    """Measure."""
    files, photos, times = (50, 4, 1) if quick else (2_000, 200, _ROUNDS)
    measures = [
        ("import, and define a task", _DEFINING, 1),
        ("a script of one task", _ADDING, 3),
        (f"count the words of {files:,} files in 4 slots", _COUNTING, 2),
        ("the same again after one file has changed", _COUNTING, 1),
        (f"make thumbnails of {photos} photos in 4 slots", _SHRINKING, 1.25),
        ("the same again after one photo has changed", _SHRINKING, 1.25),
    ]
    by_measure = zip(*(_round(files, photos) for _ in range(times)), strict=True)
    yield Table(
        title="Scripts",
        rows=[_row(*measure, pairs) for measure, pairs in zip(measures, by_measure, strict=True)],
        notes=(f"Whole processes, from the start of Python to its end. Medians of {times}.",),
    )
    yield Table(
        title="A script with ten times as many files",
        rows=list(_rows_of_growth(files, rounds(quick))),
        notes=(f"Medians of {rounds(quick)}.",),
    )


def _round(files: int, photos: int) -> list[tuple[float, float]]:
    with fresh_folder() as folder:
        return [
            _time_both(_DEFINING, folder, prints=""),
            _time_both(_ADDING, folder, prints="3"),
            *(_time_both(_COUNTING, folder, prints=words) for words in _texts_then_a_change(folder, files)),
            *(
                _time_both(_SHRINKING, folder, prints=count)
                for count in _photos_then_a_change(folder, photos)
            ),
        ]


def _texts_then_a_change(folder: Path, count: int) -> Iterator[str]:
    """Write some texts, and then change one. After each of the two steps, yield how many words there are."""
    (folder / "texts").mkdir()
    lengths = random.Random(count).choices(range(100, 2_001), k=count)
    for number, length in enumerate(lengths):
        (folder / "texts" / f"{number}.txt").write_text("word " * length)
    yield str(sum(lengths))
    (folder / "texts" / "0.txt").write_text("word " * (lengths[0] + 1))
    yield str(sum(lengths) + 1)


def _photos_then_a_change(folder: Path, count: int) -> Iterator[str]:
    """Write some photos, and then change one. After each of the two steps, yield how many there are."""
    (folder / "photos").mkdir()
    # The noise makes the file about as large, and as slow to decode, as one from a camera.
    size = (3_000, 2_000)
    shades = [Image.linear_gradient("L").resize(size), Image.radial_gradient("L").resize(size)]
    photo, encoded = Image.merge("RGB", [*shades, Image.effect_noise(size, 24)]), io.BytesIO()
    photo.save(encoded, "JPEG", quality=90)
    for number in range(count):
        (folder / "photos" / f"{number}.jpg").write_bytes(encoded.getvalue())
    yield str(count)
    photo.rotate(180).save(folder / "photos" / "0.jpg", quality=90)
    yield str(count)


def _time_both(tool: _Tool, folder: Path, *, prints: str) -> tuple[float, float]:
    """Run both versions of a tool in a folder, and return the seconds of ours and of the other."""
    return (
        _run(folder / "with_durable_queue.py", tool.ours, prints).seconds,
        _run(folder / f"with_{tool.peer}.py", WITHOUT_OPTIONAL_PACKAGES + tool.theirs, prints).seconds,
    )


def _count_twice(files: int) -> list[Cost]:
    with fresh_folder() as folder:
        return [_run(folder / "count.py", _COUNT, words) for words in _texts_then_a_change(folder, files)]


def _run(script: Path, source: str, prints: str) -> Cost:
    """Write a script and run it in its folder.

    Raises:
        RuntimeError: it has failed, or has printed something else than `prints`.
    """
    script.write_text(source + TELL_MEMORY, "utf-8")
    cost, printed = run_script(script)
    if printed != prints:
        raise RuntimeError(f"{script.name} has printed {printed!r} instead of {prints!r}")
    return cost


def _row(measure: str, tool: _Tool, bound: float, pairs: tuple[tuple[float, float], ...]) -> Row:
    ours, theirs = zip(*pairs, strict=True)
    return at_most(
        bound,
        measure=measure,
        ours=duration(median(ours)),
        against=f"{tool.peer}: {duration(median(theirs))}",
        ratio=median([one / other for one, other in pairs]),
        section="scripts",
    )


def _rows_of_growth(files: int, times: int) -> Iterator[Row]:
    costs = alternate(times, few=lambda: _count_twice(files), many=lambda: _count_twice(10 * files))
    for run, name in enumerate(
        [f"count the words of {10 * files:,} files", "the same again after one change"]
    ):
        for measure, field, show in (name, "seconds", duration), (f"{name}: peak memory", "peak", megabytes):
            few, many = ([getattr(one[run], field) for one in costs[size]] for size in ("few", "many"))
            yield at_most(
                11,
                measure=measure,
                ours=show(median(many)),
                # The table of scripts has the time of these files already.
                against=f"{files:,} files" + (f": {show(median(few))}" if field == "peak" else ""),
                ratio=median([one / other for one, other in zip(many, few, strict=True)]),
                section="scripts",
            )
