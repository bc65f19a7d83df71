"""`run` on a storage that fails while the tasks work."""

import errno
import os
from pathlib import Path

import pytest

from durable_queue import FakeQueueClock, MemoryQueueStorage, StorageError, run
from tests.helpers.platforms import not_on_windows
from tests.script import world
from tests.script.functions import each


class Failing(MemoryQueueStorage):
    capabilities = MemoryQueueStorage.capabilities
    error = None

    async def apply(self, changes):
        if self.error:
            raise self.error
        await super().apply(changes)


@not_on_windows("an open file cannot be deleted")
@pytest.mark.parametrize("clock", [pytest.param(None, marks=pytest.mark.medium), FakeQueueClock()])
def test_a_deleted_state_file_ends_the_run(clock):
    """S30.15."""
    world.hooks["a"] = lambda: [file.unlink() for file in Path().glob("run.db*")]
    with pytest.raises(StorageError, match=r"state is gone: run\.db was deleted") as raised:
        run(each.bind(["a", "b"]), "run.db", clock=clock)
    assert raised.value.kind == "missing"


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (StorageError("secret", kind="full"), "its disk is full. Make room"),
        (OSError(errno.EFBIG, "secret"), os.strerror(errno.EFBIG)),
        (RuntimeError("secret"), "RuntimeError"),
    ],
    ids=["known", "of the system", "unknown"],
)
def test_a_run_says_once_why_it_waits_and_goes_on_when_writes_work_again(capsys, error, cause):
    """S30.15."""
    storage, lines = Failing(), []
    world.hooks["a"] = lambda: setattr(storage, "error", error)

    class Listening:
        def write(self, text):
            lines.append(text)
            storage.error = None

        def flush(self):
            pass

    with capsys.disabled(), pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stderr", Listening())
        assert run(each.bind(["a", "b"]), storage, clock=FakeQueueClock()) == ["A", "B"]
    [line] = lines
    assert line.startswith(f"The run is waiting, because its storage fails: {cause}")
    assert "secret" not in line
    assert world.taken() == ["a", "b", "each"]
