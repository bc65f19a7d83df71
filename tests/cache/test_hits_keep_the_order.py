"""Hits that are completed together see the files that they would see one by one."""

from pathlib import Path

import pytest

from durable_queue import BlockingQueue, task

pytestmark = pytest.mark.medium


@task(cache=True)
def prepare() -> None: ...


@task
def write(file: str, text: str) -> None:
    Path(file).write_text(text, "utf-8")


@task(cache=True)
def read(file: Path) -> str:
    return file.read_text("utf-8")


def test_a_hit_does_not_pass_a_task_that_an_earlier_hit_makes_ready(tmp_path):
    file, found = tmp_path / "text.txt", []
    with BlockingQueue(tmp_path / "queue.db", tasks=[prepare, write, read], max_concurrent_tasks=1) as queue:
        for text in "old", "old", "edited":
            queue.pause()
            prepared = queue.enqueue(prepare.bind())
            queue.enqueue(write.bind(str(file), text), depends_on=[prepared])
            reading = queue.enqueue(read.bind(file))
            queue.resume()
            found.append(queue.result(reading))
            queue.drain()

    assert found == ["old", "old", "edited"]
