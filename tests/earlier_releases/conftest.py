import secrets
import shutil
from pathlib import Path

import pytest

from tests.earlier_releases.releases import COMMITS, THIS_RELEASE
from tests.helpers.earlier_releases import packages_of


@pytest.fixture(scope="session")
def source_of():
    """A function from the number of a release, or "this", to the folder of its packages."""
    return lambda release: THIS_RELEASE if release == "this" else packages_of(COMMITS[release])


@pytest.fixture(scope="module")
def earlier_release(source_of):
    return source_of("0.3.0")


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
