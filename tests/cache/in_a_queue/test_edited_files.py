"""The warning about an uncached task that edits the file of a cached call."""

from pathlib import Path

import pytest

from durable_queue import task
from tests.core.engine.common import memory_only

pytestmark = memory_only


@task(cache=True)
def download(target: Path) -> Path:
    target.write_text("audio")
    return target


def use(files: list[Path], how: str) -> None:
    [file] = files
    if how == "edit":
        file.write_text("audio with a tag")
    elif how == "delete":
        file.unlink()
    elif how == "copy":
        file.with_suffix(".copy").write_text(file.read_text())


@pytest.fixture
def warnings_after(make_queue, caplog, tmp_path, monkeypatch):
    async def run(how, between=lambda: None, **options):
        monkeypatch.chdir(tmp_path)
        user = task(use, **options)
        queue = make_queue(tasks=[download, user])
        await queue.start()
        file = await queue.result(await queue.enqueue(download.bind(Path("song"))))
        between()
        await queue.result(await queue.enqueue(user.bind([file], how)))
        return caplog.messages

    return run


@pytest.mark.parametrize("options", [{}, {"cache_by": lambda how: how}], ids=["uncached", "cache_by"])
async def test_an_edit_is_named(warnings_after, options):
    [warning] = await warnings_after("edit", **options)

    assert "a call of 'download' has returned was then changed by another call of 'use'" in warning


@pytest.mark.parametrize("how", ["copy", "delete"])
async def test_a_task_that_reads_or_deletes_the_file_gets_no_warning(warnings_after, how):
    assert await warnings_after(how) == []


async def test_a_task_is_not_blamed_for_an_earlier_edit(warnings_after):
    assert await warnings_after("copy", between=lambda: Path("song").write_text("edited by hand")) == []
