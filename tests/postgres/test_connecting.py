"""How an address is read, and what connecting does not depend on (S28.2)."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg.types import json as json_adapters
from sqlalchemy import URL, create_engine

from contract_tests import make_task
from durable_queue import StorageError
from durable_queue._core.util.storage_faults import fault_of, name_with_cause
from durable_queue.postgres import PostgresQueueStorage, _connecting, _dsn
from tests.helpers.support import Work

BASE = URL.create("postgresql+psycopg", username="ann", host="127.0.0.1", port=5, database="shop")


@pytest.mark.parametrize(
    "url",
    [
        BASE,
        BASE.set(password="two words + 100% of @:/?#&="),
        BASE.set(username="ann@example.org", password="ü"),
        BASE.set(host="::1", database="my shop"),
        BASE.set(query={"options": "-c timezone=utc -c jit=off", "sslmode": "require"}),
        URL.create("postgresql+psycopg", database="shop", query={"host": ["a:5", "b:6"]}),
        URL.create("postgresql+psycopg", database="shop", query={"host": ["a", "b:6"]}),
        URL.create("postgresql+psycopg", database="shop", query={"host": "a,b", "port": "5,6"}),
        URL.create("postgresql+psycopg", "ann", "x", query={"host": "/cloudsql/project:region:instance"}),
    ],
    ids=str,
)
def test_a_url_of_sqlalchemy_is_read_as_sqlalchemy_reads_it(url):
    """S28.2."""
    text = url.render_as_string(hide_password=False)
    engine = create_engine(text)
    _, expected = engine.dialect.create_connect_args(engine.url)
    expected.pop("context")

    assert _dsn.parse(text) == {name: str(value) for name, value in expected.items()}


@pytest.mark.parametrize(
    ("parameter", "said"),
    [
        ("pgbouncer=true", "'pgbouncer'.*leave it out"),
        ("ssl=require", "sslmode=require"),
        ("schema=a", "--schema"),
    ],
)
def test_a_parameter_for_another_library_is_named(parameter, said):
    with pytest.raises(ValueError, match=said):
        PostgresQueueStorage(f"postgresql://ann:secret@127.0.0.1/shop?connect_timeout=9&{parameter}")


@pytest.mark.parametrize(
    "parameter",
    [
        "sslmode=no-verify",
        "sslmode=require",
        "service=nowhere",
        "keepalives=yes",
        "connect_timeout=abc",
        "port=99999",
        "options=-c%20colour%3Dblue",
        "options=-c%20statement_timeout%3Dabc",
        "options=-c%20shared_buffers%3D1000",
        "options=colour",
        "channel_binding=require",
    ],
)
async def test_a_setting_that_can_never_work_is_no_outage(postgres, parameter):
    with pytest.raises(StorageError, match="parameters of the address") as caught:
        await PostgresQueueStorage(f"{postgres.dsn}?{parameter}").__aenter__()

    assert caught.value.kind == "other"


@pytest.mark.parametrize("hosts", ["{0}", "{0},{0}"], ids=["one host", "two hosts"])
async def test_the_words_in_a_name_do_not_decide_the_kind(hosts):
    with pytest.raises(StorageError) as caught:
        await PostgresQueueStorage(f"host={hosts.format('/nowhere/certificates')}").__aenter__()

    assert caught.value.kind == "unreachable"


@pytest.mark.parametrize(
    ("said", "fault"),
    [
        ("SSL error: certificate verify failed", "certificate"),
        ('server certificate for "old" does not match host name "db"', "certificate"),
        ('invalid sslmode value: "certificate"', "other"),
    ],
)
async def test_the_log_and_health_can_name_a_refused_certificate(monkeypatch, said, fault):
    def refuse(**_):
        raise psycopg.OperationalError(f'connection failed: connection to server at "db" failed: {said}')

    monkeypatch.setattr(psycopg.Connection, "connect", refuse)

    with pytest.raises(StorageError) as caught:
        await PostgresQueueStorage("host=/nowhere").__aenter__()

    assert (caught.value.kind, fault_of(caught.value)) == ("other", fault)
    assert ("TLS certificate" in name_with_cause(caught.value)) is (fault == "certificate")


@pytest.mark.parametrize("wrapping", ['"{}"', "'{}'", "psql '{}'", "jdbc:{}", 'export DATABASE_URL="{}"'])
def test_what_was_pasted_before_an_address_is_named(wrapping):
    with pytest.raises(ValueError, match="something stands before") as caught:
        PostgresQueueStorage(wrapping.format("postgresql://ann:hunter2@127.0.0.1/shop"))

    assert "hunter2" not in str(caught.value)


async def options_in_use(dsn, schema):
    async with PostgresQueueStorage(dsn, schema=schema) as storage:
        options = storage._opened.connection._link.wire.pgconn.info
        return {option.keyword.decode(): option.val and option.val.decode() for option in options}


async def test_our_defaults_give_way_to_the_environment(postgres, schema, monkeypatch):
    assert (await options_in_use(postgres.dsn, schema))["connect_timeout"] == "5"

    monkeypatch.setenv("PGCONNECT_TIMEOUT", "30")

    assert (await options_in_use(postgres.dsn, schema))["connect_timeout"] == "30"
    assert (await options_in_use(postgres.dsn + "?connect_timeout=7", schema))["connect_timeout"] == "7"


@pytest.mark.parametrize(("dsn", "variable"), [("service=shop", "UNUSED"), ("", "PGSERVICE")])
async def test_our_defaults_give_way_to_a_service_file(
    postgres, schema, monkeypatch, tmp_path, dsn, variable
):
    settings = {
        **psycopg.conninfo.conninfo_to_dict(postgres.dsn),
        "connect_timeout": 40,
        "keepalives_idle": 60,
    }
    (tmp_path / "services").write_text(
        "[shop]\n" + "".join(f"{name}={one}\n" for name, one in settings.items())
    )
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv(variable, "shop")

    options = await options_in_use(dsn, schema)

    assert [options[name] for name in ("connect_timeout", "keepalives_idle", "keepalives_count")] == [
        "40",
        "60",
        "3",
    ]


async def test_connecting_needs_no_thread_of_the_default_executor(postgres, schema):
    loop, may_end = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    occupying = loop.run_in_executor(None, may_end.wait)
    try:
        storage = PostgresQueueStorage(postgres.dsn.replace("127.0.0.1", "localhost"), schema=schema)
        async with asyncio.timeout(30), storage:
            assert await storage.get_all() == []
    finally:
        may_end.set()
        await occupying


async def test_what_the_application_has_done_to_psycopg_does_not_reach_the_queue(program, monkeypatch):
    """Instrumentation makes a span for each statement of a cursor, and adapters can be replaced for all connections."""
    executed = []
    for cursor in psycopg.Cursor, psycopg.AsyncCursor:
        monkeypatch.setattr(cursor, "execute", lambda *arguments, **_: executed.append(arguments))
    monkeypatch.setattr(json_adapters._JsonLoader, "_loads", lambda text: "not what was sent")

    queue = await program(lambda work, context: work.n)
    await queue.start()
    result = await queue.result(await queue.enqueue(Work(7)), timeout=60)
    monkeypatch.undo()

    assert (result, executed) == (7, [])


def no_token():
    raise ConnectionError("no token")


@pytest.mark.parametrize(
    ("function", "said", "kind"),
    [
        (no_token, "raised ConnectionError", "unreachable"),
        (lambda: {}["DATABASE_URL"], "raised KeyError", "other"),
        (lambda: None, "not NoneType", "other"),
        (lambda: "hunter2", "the address cannot be read", "other"),
    ],
)
async def test_a_function_that_gives_no_address_is_named(function, said, kind):
    with pytest.raises(StorageError, match=said) as caught:
        await PostgresQueueStorage(function).__aenter__()

    assert (caught.value.kind, "hunter2" in str(caught.value)) == (kind, False)


async def test_a_function_that_hangs_ends_the_call(postgres, schema, monkeypatch):
    """S28.2."""
    may_return = threading.Event()
    storage = PostgresQueueStorage(lambda: may_return.wait() and postgres.dsn, schema=schema)
    with monkeypatch.context() as patch:
        patch.setattr(_connecting, "ADDRESS_TIMEOUT", 0.05)
        with pytest.raises(StorageError, match="has not returned"):
            await storage.__aenter__()

    may_return.set()
    async with storage:
        await storage.save(make_task())


def test_a_coroutine_function_is_refused():
    async def address(): ...

    with pytest.raises(TypeError, match="a plain one"):
        PostgresQueueStorage(address)
