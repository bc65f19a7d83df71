"""The commands on an encrypted file (S27.10)."""

import asyncio
import base64
import csv
import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import TypedDict

import pytest

from durable_queue import BlockingQueue
from durable_queue.encryption import Keys
from durable_queue_sqlite import ReadOnlySqliteStorage, SqliteQueueStorage
from tests.command.operate.support import nightly, states, store
from tests.core.engine.functions.samples import reading
from tests.encryption.support import (
    NEW,
    OLD,
    OTHER,
    SECRET,
    TASKS,
    alter,
    echo,
    files_with_secret,
    flipped,
    new,
    old,
    other,
    throw,
    tolerant,
)
from tests.helpers.waiting import until

pytestmark = pytest.mark.medium

HINT = "give the key with --key-file FILE or DURABLE_QUEUE_KEY"


def program(keys, path="q.db"):
    return BlockingQueue(SqliteQueueStorage(path, synchronous="NORMAL"), tasks=TASKS, encryption=keys)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    path = tmp_path_factory.mktemp("encrypted") / "q.db"
    queue = program(old, path)
    queue.enqueue(echo.bind(SECRET), name="done", metadata={"user": SECRET})
    queue.enqueue(throw.bind(SECRET), name="bad")
    queue.enqueue(tolerant.bind(SECRET), name="parent")
    queue.schedule("daily", echo.bind(SECRET), every=86400)
    queue.start()
    queue.drain()
    queue.close()
    return path


@pytest.fixture
def encrypted(original, folder):
    shutil.copy(original, "q.db")
    Path("key").write_text(f"{OLD}\n")


def keys_in_use():
    async def read():
        async with ReadOnlySqliteStorage("q.db") as storage:
            return sorted((await storage.get_keys_in_use()).current)

    return asyncio.run(read())


@pytest.mark.parametrize(
    "line",
    ["list q.db", "show q.db done", "show q.db bad", "why q.db", "why q.db bad", "export q.db --format csv"],
)
def test_contents_need_both_the_key_and_payload(cli, encrypted, line):
    """S27.10."""
    without, with_key = cli(f"{line} --payload"), cli(f"{line} --payload --key-file key")
    unasked = cli(f"{line} --key-file key")

    assert "(encrypted)" in without.out
    assert "$encrypted" not in without.out
    assert without.err.count(HINT) == 1
    assert SECRET in with_key.out
    assert "encrypted" not in with_key.out + with_key.err
    assert SECRET not in unasked.out
    assert without.status == with_key.status == unasked.status


def test_the_other_commands_do_the_same_without_a_key(cli, encrypted):
    """S27.10."""
    lines = [
        "graph q.db",
        "check q.db --deep",
        "watch q.db --once",
        "export q.db",
        "backup q.db copy --replace",
    ]
    for line in [*lines, "retry q.db bad -n", "why q.db late", "purge q.db --older-than 0 -n"]:
        without, with_key = cli(line), cli(f"{line} --key-file key")
        assert (without.status, without.err) == (with_key.status, ""), line
        assert "encrypted" not in without.out
    for line in ["retry q.db bad", "hold q.db bad", "release q.db bad", "cancel q.db bad"]:
        assert cli(line).status == 0
    assert cli("purge q.db --older-than 0 --compact").status == 0
    assert (states()["bad"], "done" in states()) == ("cancelled", False)


def test_the_keys_of_a_dict_are_shown_only_with_the_payload(cli, encrypted):
    class Row(TypedDict):
        name: str

    read = reading(Row)
    with closing(program(old)) as queue:
        queue.register(read)
        queue.enqueue(read.bind({"name": "a", SECRET: 1}))

    assert SECRET in cli("export q.db --key-file key --payload").out
    assert SECRET not in cli("export q.db --key-file key").out


@pytest.mark.parametrize("option", ["", "--key-file key"])
def test_a_rescheduled_task_and_an_extra_run_stay_readable(cli, encrypted, folder, option):
    """S27.10."""
    with closing(program(old)) as queue:
        delayed, [daily] = queue.enqueue(echo.bind(SECRET), delay=3600), queue.schedules()
        assert cli(f"reschedule q.db {delayed} --delay 0 --priority 1 {option}")[::2] == (0, "")
        [extra] = cli(f"reschedule q.db {daily.task_id} --delay 0 --json {option}").objects
        queue.start()
        assert queue.result(delayed) == queue.result(extra["id"]) == SECRET
    assert not files_with_secret(folder)


def test_a_stop_can_be_ended_without_the_key(cli, encrypted, folder):
    """S32.11."""
    with program(old) as queue:
        calls = throw.bind(SECRET), echo.bind(SECRET)
        failed, stopped = queue.enqueue_all(calls, group="item", in_order="strict")
        queue.drain()

    assert cli(f"cancel q.db {failed}")[::2] == (0, "")

    with program(old) as queue:
        assert queue.result(stopped) == SECRET
        assert SECRET in queue.get_task(failed).failures[-1].error
    assert not files_with_secret(folder)


def test_a_parent_that_lacks_only_the_key_is_listed_as_parked(cli, encrypted):
    """S27.5."""
    assert cli("cancel q.db late").status == 0

    [line] = [line for line in cli("list q.db").lines if "parent" in line]

    assert "parked" in line
    assert "waits for" not in line


def test_json_has_the_stored_texts_and_csv_does_not(cli, encrypted):
    """S27.10."""
    as_json = cli("export q.db --payload")
    rows = {row["name"]: row for row in csv.DictReader(cli("export q.db --payload --format csv").lines)}

    assert (as_json.status, list(as_json.objects[0]["payload"])) == (0, ["$encrypted"])
    assert HINT in as_json.err
    assert [rows["bad"][one] for one in ("payload", "result", "error")] == ["(encrypted)", "", "(encrypted)"]


def test_metadata_is_shown_like_a_payload(cli, encrypted, monkeypatch):
    monkeypatch.setenv("DURABLE_QUEUE_KEY", OLD)

    assert f'{{"user":"{SECRET}"}}' in cli("show q.db done --payload").out
    assert cli("show q.db done --payload --json").objects[0]["metadata"] == {"user": SECRET}
    assert "metadata" not in cli("show q.db done --json").objects[0]


def test_a_change_uses_the_keys_and_puts_no_new_one_into_use(cli, encrypted, monkeypatch):
    """S27.10."""
    monkeypatch.setenv("DURABLE_QUEUE_KEY", f"{NEW},{OLD}")

    assert cli("cancel q.db late").status == 0

    assert cli("show q.db parent --payload --json").objects[0]["result"] == [SECRET, "none"]
    assert keys_in_use() == old.ids
    assert files_with_secret(".") == []


@pytest.mark.parametrize("value", [OLD, "no key"])
def test_the_variable_has_no_effect_on_a_plain_file(cli, monkeypatch, value):
    """S27.10."""
    store(*nightly())
    monkeypatch.setenv("DURABLE_QUEUE_KEY", value)

    assert cli("retry q.db upload").status == 0
    refused = cli("reencrypt q.db")

    assert (refused.status, keys_in_use()) == (2, [])
    assert "to encrypt it, give the key with --key-file" in refused.err
    monkeypatch.delenv("DURABLE_QUEUE_KEY")
    assert "secret" in cli("show q.db upload --payload").out


def test_the_file_goes_before_the_variable_and_stays_in_advice(cli, encrypted, monkeypatch):
    """S27.10."""
    monkeypatch.setenv("DURABLE_QUEUE_KEY", OTHER)

    advice = cli("why q.db bad --key-file key").advice

    assert advice == "retry q.db bad --key-file key"
    assert cli(advice).status == 0


@pytest.mark.parametrize(
    "content",
    [
        f"\ufeff{NEW}\r\n\r\n{OLD} \r\n".encode(),
        f"{OLD}\r\n".encode("utf-16"),
        f"# Schlüssel\r{OLD}  # until May\r".encode(),
        f'export DURABLE_QUEUE_KEY="{NEW}, {OLD}"\n'.encode(),
        f'["{NEW}", "{OLD}"]'.encode(),
        f"DEBUG=1\nDURABLE_QUEUE_KEY={OLD}\nSECRET_KEY={OTHER}\n".encode(),
        f"{OLD}\u00a0".encode(),
    ],
    ids=["notepad", "powershell", "comments", "variable", "list", "dotenv", "no-break space"],
)
def test_a_key_file_is_read_as_people_save_it(cli, encrypted, content):
    Path("key").write_bytes(content)

    assert SECRET in cli("show q.db done --payload --key-file key").out


@pytest.mark.parametrize(
    ("content", "option", "message"),
    [
        (OTHER, "key", f"with the key {old.ids[0]}, and the key file key has only {other.ids[0]}"),
        (f"{OLD}\n{OTHER[:30]}", "key", "the key file key: key 2 is not 44 characters"),
        (OTHER[:33], "key", "key 1 is not 44 characters"),
        (OTHER[:32], "key", "give the keys that the program has"),
        (OLD + " " * 2**20, "key", "is too large"),
        ("\n", "key", "it has no key"),
        ("", OTHER, "cannot read the key file: No such file"),
    ],
    ids=["wrong", "cut", "password", "32 characters", "large", "empty", "key as path"],
)
def test_keys_that_cannot_be_used_are_refused_and_not_repeated(cli, encrypted, content, option, message):
    """S27.10."""
    Path("key").write_text(content)

    result = cli(f"retry q.db bad --key-file {option}")

    assert (result.status, result.out, states()["bad"]) == (2, "", "failed")
    assert message in result.err
    assert OTHER[:20] not in result.err
    assert OLD[:20] not in result.err
    assert "make" not in result.err


def test_a_key_of_32_letters_opens_the_file_of_a_program_but_encrypts_no_other(cli):
    """S27.10."""
    Path("key").write_bytes(b"0123456789abcdef" * 2)
    with closing(program(Keys([Path("key").read_bytes()]))) as queue:
        queue.enqueue(echo.bind(SECRET))
    store(*nightly(), path="plain.db")

    assert SECRET in cli("list q.db --payload --key-file key").out
    assert cli("reencrypt q.db --key-file key").status == 0
    refused = cli("reencrypt plain.db --key-file key")
    assert (refused.status, "holds a password" in refused.err) == (2, True)


def test_a_task_that_does_not_decrypt_says_why(cli, encrypted):
    """S27.10."""
    task_id = cli("show q.db done --json").objects[0]["id"]

    async def damage():
        async with SqliteQueueStorage("q.db") as storage:
            await alter(storage, task_id, result=flipped((await storage.get(task_id)).result_text))

    asyncio.run(damage())
    result = cli("list q.db --payload --key-file key")

    assert (result.status, result.out.count("(encrypted)")) == (0, 1)
    assert f"task {task_id!r} does not decrypt: its result was altered" in result.err


def test_reencrypt_moves_to_the_first_key(cli, encrypted):
    """S27.10."""
    Path("new").write_text(NEW)
    Path("both").write_text(f"{NEW}\n{OLD}")

    assert "needs the keys" in cli("reencrypt q.db").err
    assert cli("reencrypt q.db --key-file new").status == 2
    result = cli("reencrypt q.db --key-file both")

    assert (result.status, keys_in_use()) == (0, new.ids)
    assert cli(f"{result.advice} --json").objects == [{"rewritten": 0}]
    assert SECRET in cli("show q.db done --payload --key-file new").out


def test_reencrypt_encrypts_a_plain_file_with_a_key_of_bytes(cli):
    """S27.10."""
    key = bytes(range(128, 160))
    Path("key").write_bytes(key)
    Path("text").write_bytes(base64.b64encode(key))
    queue = program(None)
    queue.enqueue(echo.bind(SECRET))
    queue.close()

    assert cli("reencrypt q.db --key-file key --compact").status == 0

    assert files_with_secret(".") == []
    assert SECRET in cli("list q.db --payload --key-file text").out


@pytest.mark.parametrize("option", ["", "--compact"])
def test_what_reencrypt_advises_for_a_shared_database_leaves_no_plain_text(cli, option):
    """S27.7, S27.10: also beside a consumer, which keeps the log."""
    Path("key").write_text(OLD)
    with closing(sqlite3.connect("q.db")) as database:
        database.execute("PRAGMA journal_mode = WAL")
    with closing(BlockingQueue(SqliteQueueStorage("q.db", shared=True), tasks=TASKS)) as plain:
        plain.enqueue(echo.bind(SECRET), delay=3600)
    consumer = BlockingQueue(SqliteQueueStorage("q.db", shared=True), tasks=TASKS, encryption=old)

    with consumer, closing(sqlite3.connect("q.db", timeout=60)) as database:
        result = cli(f"reencrypt q.db --key-file key {option}")
        for statement in re.findall(r"VACUUM|PRAGMA \w+\(\w+\)", result.out + result.err):
            # A checkpoint answers 'busy' while the consumer makes one.
            until(lambda statement=statement: not any(busy for busy, *_ in database.execute(statement)))

        assert files_with_secret(".") == []


@pytest.mark.slow
def test_shell_jobs_stay_plain(cli, monkeypatch):
    """S27.10."""
    monkeypatch.setenv("DURABLE_QUEUE_KEY", OLD)
    Path("key").write_text(OLD)
    Path("jobs.toml").write_text('[[job]]\nname = "one"\nrun = "exit 1"\n')

    assert cli("run jobs.toml").status == 1
    assert "holds shell jobs" in cli("reencrypt jobs.queue.db --key-file key").err
    assert cli("retry jobs.toml one --key-file key").advice == "run jobs.toml"


@pytest.mark.slow
def test_only_keys_need_cryptography(encrypted):
    """S27.9, S27.10."""
    script = """if True:
        import sys
        sys.modules["cryptography"] = None
        from durable_queue._command.main import main
        lines = ["show q.db bad --payload", "retry q.db bad", "list q.db --key-file key"]
        print([main(line.split()) for line in lines])
    """
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)

    assert done.stdout.endswith("[0, 0, 2]\n")
    assert "needs the package cryptography" in done.stderr
