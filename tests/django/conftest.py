import secrets
import shutil

import pytest

from tests.django.project import Project


@pytest.fixture(scope="session")
def template(tmp_path_factory):
    project = Project(tmp_path_factory.mktemp("django"))
    project.create()
    return project.folder


@pytest.fixture(scope="session")
def shared_template(template, tmp_path_factory):
    """The folder of a site that shares its file with the queue and has had `migrate`, for copying."""
    project = Project(shutil.copytree(template, tmp_path_factory.mktemp("django") / "site"))
    project.use_shared_file()
    project.manage("migrate")
    return project.folder


@pytest.fixture(scope="session")
def migrated_database(template, postgres, tmp_path_factory):
    """The name of a database that has had `migrate`, for copying."""
    postgres.execute("CREATE DATABASE django_template")
    project = Project(shutil.copytree(template, tmp_path_factory.mktemp("django") / "site"))
    project.use_postgres(postgres, "django_template")
    project.manage("migrate")
    return "django_template"


@pytest.fixture
def database():
    """Where the queue is: "file", "shared" or "postgres". A test may have a parameter of this name."""
    return "file"


@pytest.fixture
def project(template, database, tmp_path, request):
    project = Project(shutil.copytree(template, tmp_path / "site"))
    if database == "shared":
        # With the write-ahead log, in case `migrate` has left one.
        for part in request.getfixturevalue("shared_template").glob("db.sqlite3*"):
            shutil.copy(part, project.folder)
        project.use_shared_file()
    elif database == "postgres":
        server, name = request.getfixturevalue("postgres"), f"site_{secrets.token_hex(4)}"
        server.execute(f"CREATE DATABASE {name} TEMPLATE {request.getfixturevalue('migrated_database')}")
        project.use_postgres(server, name)
    yield project
    project.queue.close()
