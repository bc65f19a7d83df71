"""The warning about a file on a network file system (S10.9)."""

import sys

import pytest

from durable_queue_sqlite import SqliteQueueStorage
from durable_queue_sqlite._file import network, opening


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has this table")
@pytest.mark.parametrize(
    ("mounted", "named"),
    [
        ({"/": "ext4", "{}/my data": "nfs4"}, "nfs4"),
        ({"/": "ext4", "{}": "fuse.sshfs"}, "fuse.sshfs"),
        ({"/": "nfs", "{}": "tmpfs"}, None),
        ({"/": "ext4", "{}/my": "cifs"}, None),
        ({"/": "overlay", "{}": "virtiofs"}, None),
        ({}, None),
    ],
)
async def test_the_nearest_mount_decides_about_one_warning(tmp_path, monkeypatch, caplog, mounted, named):
    table, folder = tmp_path / "mountinfo", tmp_path / "my data"
    folder.mkdir()
    places = {place.format(tmp_path).replace(" ", r"\040"): kind for place, kind in mounted.items()}
    table.write_text("".join(f"3 2 0:5 / {at} rw shared:1 - {kind} a:/b rw\n" for at, kind in places.items()))
    monkeypatch.setattr(opening, "_MOUNTS", table)

    for _ in range(2):
        async with SqliteQueueStorage(folder / "queue.db"):
            pass

    assert [f"network file system ({named})" in line for line in caplog.messages] == [True] * bool(named)


@pytest.mark.parametrize(
    ("path", "is_share"),
    [
        (r"\\server\share\queue.db", True),
        (r"\\?\UNC\server\share\queue.db", True),
        (r"C:\data\queue.db", False),
        (r"\\?\C:\data\queue.db", False),
        (r"\\?\Volume{b75e2c83}\queue.db", False),
    ],
)
def test_a_share_of_windows_is_told_by_its_path(path, is_share):
    assert network.is_share(path) is is_share
