"""Large files that are made once in a run, and copied for each measurement."""

import asyncio
import atexit
import multiprocessing
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

from tests.stress.benchmarks.filling import Shape, copy, make_file
from tests.stress.benchmarks.measuring import fresh_folder


def prepare(count: int, *shapes: Shape) -> None:
    """Make the files of several shapes on all cores, which is faster than leaving each to `stored`."""
    with ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn")) as pool:
        for made in [pool.submit(_original, _folder(), shape, count) for shape in shapes]:
            made.result()


@contextmanager
def stored(shape: Shape, count: int) -> Iterator[Path]:
    """Give a closed file with so many tasks of a shape, which the caller may change."""
    with fresh_folder() as folder:
        yield copy(_original(_folder(), shape, count), folder / "queue.db")


def _original(folder: Path, shape: Shape, count: int) -> Path:
    path = folder / f"{shape.__name__}-{count}.db"
    if not path.exists():
        # Renamed when it is whole: after a failure, the next module must not find half a file.
        asyncio.run(make_file(path.with_suffix(".part"), shape(count))).rename(path)
    return path


@cache
def _folder() -> Path:
    stack = ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(fresh_folder())
