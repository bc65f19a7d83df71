"""Programs keep pickles in caches and send them to other processes, so those of earlier releases have to load."""

import pytest

from tests.architecture.sources import RELEASED
from tests.compat.releases import THIS_RELEASE, run_program

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0", "0.7.0", "0.8.0"])
def test_each_public_name_and_each_kind_of_record_loads(source_of, tmp_path, release):
    """A class that gets a field needs `state_of` and `unpickle`, and a name that moves needs its former module."""
    modules = RELEASED.keys() - {"contract_tests"}
    names = [f"{module}.{name}" for module in sorted(modules) for name in RELEASED[module]]
    file = tmp_path / "pickles"
    dumped = run_program("pickling_program.py", source_of(release), file, names, "dump")["dump"]
    assert {"a real GroupExplanation", "a blank durable_queue.ReplayResult", "durable_queue.run"} < set(
        dumped
    )

    assert run_program("pickling_program.py", THIS_RELEASE, file, [], "load") == {"load": {}}
