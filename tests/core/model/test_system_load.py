"""What the ceilings `max_cpu` and `max_memory` are held against (S14.9)."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psutil
import pytest

from durable_queue import AdaptiveConcurrency

MEGABYTE = 2**20
TREES = {
    "version 2": {
        "own": "0::/pod/app\n",
        "files": {
            "pod/memory.max": f"{1000 * MEGABYTE}\n",
            "pod/app/memory.max": "max\n",
            "pod/cpu.max": "max 100000\n",
            "pod/app/cpu.max": "50000 100000\n",
        },
        "used": ("pod/app/cpu.stat", "usage_usec {}\nuser_usec 0\n", 1_000_000),
    },
    "version 2 in a container": {
        "own": "0::/\n",
        "files": {"memory.max": f"{1000 * MEGABYTE}\n", "cpu.max": "50000 100000\n"},
        "used": ("cpu.stat", "usage_usec {}\nuser_usec 0\n", 1_000_000),
    },
    "version 1 in a container": {
        "own": "4:memory:/docker/1f\n3:cpu,cpuacct:/docker/1f\n2:pids:/\n0::/\n",
        "files": {
            "memory/memory.limit_in_bytes": f"{1000 * MEGABYTE}\n",
            "cpu/cpu.cfs_quota_us": "50000\n",
            "cpu/cpu.cfs_period_us": "100000\n",
        },
        "used": ("cpuacct/cpuacct.usage", "{}\n", 1_000_000_000),
    },
}


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.mark.parametrize("tree", TREES.values(), ids=TREES)
def test_a_container_is_held_against_its_own_limits(tree, tmp_path, monkeypatch):
    """S14.9: half a processor and 1000 MB are what this one has, however large the machine is."""
    write(tmp_path / "own", tree["own"])
    for name, text in tree["files"].items():
        write(tmp_path / "groups" / name, text)
    name, form, second = tree["used"]
    used, now = tmp_path / "groups" / name, iter([100.0, 110.0])
    write(used, form.format(7 * second))
    monkeypatch.setattr("durable_queue._core.util.system_load._CGROUP_ROOT", tmp_path / "groups")
    monkeypatch.setattr("durable_queue._core.util.system_load._OWN_CGROUPS", tmp_path / "own")
    monkeypatch.setattr(
        "durable_queue._core.model.adaptive.SystemQueueClock",
        lambda: SimpleNamespace(monotonic=lambda: next(now)),
    )
    read = AdaptiveConcurrency(max_cpu=0.5).load

    write(used, form.format(11 * second))
    load = read()

    assert load.cpu == pytest.approx(4 / (10 / 2))
    assert load.memory == pytest.approx(psutil.Process().memory_info().rss / (1000 * MEGABYTE), rel=0.1)


def test_every_thread_reads_the_same_load(monkeypatch):
    """S14.9: the queue may run in another thread than the one that has made it, and its first reading counts."""
    times = [psutil.cpu_times()]
    monkeypatch.setattr("psutil.cpu_times", lambda *_: times[0])
    read = AdaptiveConcurrency(max_cpu=0.5).load
    times[0] = times[0]._replace(user=times[0].user + 30, idle=times[0].idle + 10)

    with ThreadPoolExecutor() as other:
        assert other.submit(read).result().cpu == pytest.approx(0.75)
        # Nothing has been counted since.
        assert other.submit(read).result().cpu == pytest.approx(0.75)
