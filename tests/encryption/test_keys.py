"""`Keys`, and the stored form of a text."""

import base64
import subprocess
import sys

import pytest

from durable_queue import DurableQueue, MemoryQueueStorage, StoredTask
from durable_queue.encryption import Keys, new_key
from tests.encryption.support import NEW, OLD, OTHER, both

RECORD = {
    "id": "a",
    "type": "t",
    "status": "pending",
    "createdAt": "2030-01-01T00:00:00.000000+00:00",
    "payload": {"$encrypted": "5f1247c362aa.bEbp59FzDL1usASiwY3qQp3jtcsw82gLRv6qJkkIXGEVhK8="},
    "result": {"$encrypted": "5f1247c362aa.WvUHaUVn/KsnHZrIL0h4EqTD6Q8k/EVI9PZfPZ3+SGc="},
    "metadata": {"$encrypted": "5f1247c362aa.5izAh6ZXLylFBXVeTmUjOpOycPmjc2/S0vxUJ+3azxwVFTPOcg=="},
    "lastFailure": {
        "error": '{"$encrypted":"5f1247c362aa.SMhE1ZpY2tbRQaR4k42W5kWcTOx9003VaU3tuC+4Hwf0bE9W6r6/2z4rM/aC"}',
        "failedAt": "2030-01-01T00:00:00.000000+00:00",
    },
}


def test_a_new_key_is_random_and_taken_in_the_forms_that_people_keep_it_in():
    """S27.1."""
    key = new_key()
    forms = [key, key.encode(), f" {key}\r\n", key.rstrip("="), base64.urlsafe_b64decode(key)]

    assert key != new_key()
    assert [Keys([form]).ids for form in forms] == [Keys([key]).ids] * 5
    assert Keys([base64.b64encode(b"\xff" * 32)]).ids == Keys([b"\xff" * 32]).ids


@pytest.mark.parametrize(
    "text",
    [
        f"\ufeff{NEW},{OLD}\r\n",
        f'"{NEW},{OLD}"',
        f"\u201c{NEW}\u201d,\u00a0{OLD}\u200b",
        f"{NEW},{OLD},",
        f"DURABLE_QUEUE_KEY={NEW},{OLD}",
    ],
    ids=["mark", "quotes", "pasted", "comma", "name"],
)
def test_a_variable_is_read_whole_or_split_at_its_commas(text):
    """S27.1."""
    assert Keys([text]).ids == Keys(text.split(",")).ids == both.ids


@pytest.mark.parametrize(
    "text",
    [
        f"DEBUG=1\nDURABLE_QUEUE_KEY={NEW},{OLD}\nPORT=8000\n",
        f"set -a\r\nOLD_DURABLE_QUEUE_KEY={OTHER}\r\nexport DURABLE_QUEUE_KEY = '{NEW} {OLD}' # since May\r\n",
        f'# DURABLE_QUEUE_KEY={OTHER}\nDURABLE_QUEUE_KEY="{NEW},\n{OLD}"\nEMPTY=\n',
        f'NOTE="say \\"\nDURABLE_QUEUE_KEY={OTHER}\n"\nDURABLE_QUEUE_KEY={NEW},{OLD}',
    ],
    ids=["plain", "script", "two lines", "inside a value"],
)
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_of_a_dotenv_file_only_the_variable_is_read(text, encoding):
    """S27.1."""
    assert Keys([text.encode(encoding)]).ids == both.ids


def test_a_dotenv_file_is_not_expanded(monkeypatch):
    """S27.1."""
    monkeypatch.setenv("OTHER", OTHER)

    with pytest.raises(ValueError, match="is not expanded"):
        Keys(["DURABLE_QUEUE_KEY=${OTHER}"])


def test_only_a_dotenv_file_needs_its_library(monkeypatch):
    monkeypatch.setitem(sys.modules, "dotenv.parser", None)

    assert Keys([f"{NEW}\n{OLD}"]).ids == both.ids
    with pytest.raises(ImportError, match="needs the package python-dotenv"):
        Keys([f"DURABLE_QUEUE_KEY={NEW}"])


@pytest.mark.parametrize(
    ("keys", "error", "message"),
    [
        (OLD, TypeError, r"Keys\(\[key\]\)"),
        ({OLD, NEW}, TypeError, "newest first"),
        ([], ValueError, "at least one key"),
        ([OLD, None], TypeError, "key 2 must be a string from new_key"),
        (["correct horse battery staple 123"], ValueError, "key 1 is not 44 characters"),
        ([OLD[:-3]], ValueError, "key 1 is not 44 characters"),
        ([NEW, OLD[3:]], ValueError, "key 2 is not 44 characters"),
        (["", OLD], ValueError, "key 1 is empty"),
        ([f"A=1\n\nDURABLE_QUEUE_KEY={OLD},$horse"], ValueError, "key 2 is not 44 characters"),
        *(
            ([line.format(OLD)], ValueError, "has no valid line DURABLE_QUEUE_KEY=")
            for line in ("DURABLE_QUEUE_KEYS={}", "DURABLE_QUEUE_KEY: {}", 'DURABLE_QUEUE_KEY="{}', "DEBUG=1")
        ),
        ([f"# keys\nhorse={OLD}"], ValueError, r"\(line 2\); .* a .env file that sets DURABLE_QUEUE_KEY"),
        ([f"DURABLE_QUEUE_KEY={OLD}\nDURABLE_QUEUE_KEY={NEW}"], ValueError, "set DURABLE_QUEUE_KEY once"),
        ([f"DURABLE_QUEUE_KEY={NEW},\n{OLD}, # May"], ValueError, "set DURABLE_QUEUE_KEY once"),
        ([f"{NEW}\nDURABLE_QUEUE_KEY={OLD}"], ValueError, "set DURABLE_QUEUE_KEY once"),
        ([f"# Schlüssel\n{OLD}".encode("cp1252")], ValueError, "its encoding is not UTF-8 or UTF-16"),
    ],
)
def test_what_is_no_key_is_refused_without_being_repeated(keys, error, message):
    """S27.1."""
    with pytest.raises(error, match=message) as raised:
        Keys(keys)
    assert "horse" not in str(raised.value)
    assert OLD[:20] not in str(raised.value)


def test_a_bare_key_is_refused_as_encryption():
    with pytest.raises(TypeError, match=r"encryption=Keys\(\[key\]\)"):
        DurableQueue(MemoryQueueStorage(), encryption=OLD)


def test_the_repr_has_only_the_ids():
    assert repr(both) == "<Keys 0710ae6ecc2d, 5f1247c362aa>"


async def test_what_this_release_has_stored_decrypts():
    """S27.2: the texts are a stored format."""
    storage = MemoryQueueStorage()
    await storage.save(StoredTask.from_json(RECORD))

    task = await DurableQueue(storage, encryption=both).get_task("a")

    assert (task.payload, task.result, task.metadata) == ({"n": 1}, "ü", {"k": "v"})
    assert (task.last_failure.error, task.last_failure.stack_trace) == ("text", "trace")


@pytest.mark.slow
def test_a_program_without_keys_loads_none_of_it(tmp_path):
    """S27.9."""
    program = """if True:
        import sys
        from durable_queue import BlockingQueue, task
        from durable_queue_sqlite import SqliteQueueStorage
        @task
        def one() -> int:
            return 1
        with BlockingQueue(SqliteQueueStorage(sys.argv[1]), tasks=[one]) as queue:
            queue.result(queue.enqueue(one.bind()))
            other = BlockingQueue(SqliteQueueStorage(sys.argv[1]), tasks=[one])
            other.schedule("daily", one.bind(), every=86400)
            other.progress()
            other.close()
        parts = {"cryptography", "encryption", "opentelemetry", "telemetry", "sqlalchemy"}
        print([name for name in sys.modules if parts.intersection(name.split("."))])
    """
    command = [sys.executable, "-c", program, tmp_path / "queue.db"]

    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "[]\n"


def test_a_dotenv_of_the_length_of_a_key_gets_a_warning(caplog):
    Keys([bytes(range(32))])
    assert not caplog.text

    Keys([b"DEBUG=true\nPORT=8000\nENV=prod12\n"])

    assert "look like a .env file" in caplog.text
    assert "prod12" not in caplog.text
