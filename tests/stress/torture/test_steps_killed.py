"""A handler of five steps, killed before and after each write in turn."""

import asyncio
import signal

import pytest

from tests.helpers.platforms import needs_posix
from tests.sqlite.support import start_python
from tests.stress.torture.five_steps import NAMES, run

pytestmark = pytest.mark.slow

WRITES = ["claim", *NAMES, "outcome"]

CHILD = """
    import asyncio, sys
    from pathlib import Path
    from tests.stress.torture.death import Death, Kill
    from tests.stress.torture.five_steps import run

    Death(Kill.parse(sys.argv[2])).watch()
    asyncio.run(run(Path(sys.argv[1])))
"""


@needs_posix
@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("write", WRITES)
def test_only_a_step_between_its_return_and_its_record_is_repeated(tmp_path, write, moment):
    """S20.1."""
    asyncio.run(run(tmp_path, only_enqueue=True))
    # Opening the file counts as two writes.
    with start_python(CHILD, tmp_path, f"{WRITES.index(write) + 3}:{moment}") as child:
        assert (child.communicate(timeout=60)[1], child.returncode) == ("", -signal.SIGKILL)

    assert asyncio.run(run(tmp_path)) == (NAMES, [])
    assert (tmp_path / "calls").read_text() == (
        NAMES.replace(write, write * 2) if moment == "before" else NAMES
    )
