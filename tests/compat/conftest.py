import secrets
import shutil
from pathlib import Path

import pytest

from durable_queue.storage import ForwardingStorage
from tests.storage.sqlite.earlier_program import archive_of


@pytest.fixture(params=["bare", "forwarded"])
def wrap(request):
    """Leaves a storage as it is, or puts it into a `ForwardingStorage`."""
    return ForwardingStorage if request.param == "forwarded" else lambda storage: storage


@pytest.fixture(scope="module")
def earlier_release(tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    shutil.unpack_archive(archive_of("d02c466", folder), folder)
    return folder


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)])
def new_store(request, tmp_path):
    """A function that returns the address of a new store, which is empty or a copy of another."""
    server = request.getfixturevalue("postgres") if request.param == "postgres" else None
    databases = {}

    def new_file(copy_of=None):
        folder = tmp_path / secrets.token_hex(4)
        if copy_of:
            shutil.copytree(Path(copy_of).parent, folder)
        folder.mkdir(exist_ok=True)
        return str(folder / "queue.db")

    def new_database(copy_of=None):
        name = f"store_{secrets.token_hex(4)}"
        server.execute(f"CREATE DATABASE {name} TEMPLATE {databases.get(copy_of, 'template1')}")
        databases[address := server.dsn_of(database=name)] = name
        return address

    yield new_database if server else new_file
    for name in databases.values():
        server.execute(f"DROP DATABASE {name} WITH (FORCE)")
