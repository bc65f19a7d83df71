"""Users stop reading a log that warns without cause, so an ordinary script has to be silent."""

import logging

from tests.generated.cached_programs.launching import run_here

SETTINGS = """\
import os
from dataclasses import dataclass
from pathlib import Path

MODEL = os.environ.get("ORDINARY_MODEL", "vendor/small-1.5")
ADDRESS = "https://api.example.com/v1"
PROMPT = Path(__file__).with_name("prompt.txt")

@dataclass(frozen=True)
class Limits:
    tokens: int = 100
    temperature: float = 0.2

LIMITS = Limits()
"""

SCRIPT = r"""
import http.client, json, logging, re, threading
from pathlib import Path

import settings
from durable_queue import run, task
from settings import LIMITS

logger = logging.getLogger(__name__)
SPACES = re.compile(r"\s+")

class Client:
    def __init__(self, address):
        self.address = address
        self.lock = threading.Lock()
        self.connection = http.client.HTTPConnection("localhost")

    def ask(self, request):
        with self.lock, open("requests.log", "a") as log:
            print(self.address, self.connection.port, json.dumps(request), file=log)
        return request["prompt"].upper()

client = Client(settings.ADDRESS)

def build_prompt(question):
    return SPACES.sub(" ", f"{settings.PROMPT.read_text()} {question}")

@task(cache=True)
def ask(question: str, tokens: int = LIMITS.tokens) -> str:
    logger.debug("asking %s", question)
    return client.ask({"model": settings.MODEL, "prompt": build_prompt(question), "tokens": tokens})

@task
def ask_all(questions: Path) -> list[str]:
    return [ask.bind(line).output for line in questions.read_text().splitlines()]

if __name__ == "__main__":
    answers = run(ask_all.bind(Path("questions.txt")), "run.db")
    Path("answers.txt").write_text("\n".join(answers))
"""


def test_an_ordinary_script_writes_nothing(tmp_path, caplog):
    """S29.11, S29.18: a client, a logger and settings cause no line and no warning.

    That holds for the first run, for one that has only hits, and for one with another question.
    """
    (tmp_path / "settings.py").write_text(SETTINGS)
    (tmp_path / "script.py").write_text(SCRIPT)
    (tmp_path / "prompt.txt").write_text("Say:")

    for questions, requests in [("a\nb", 2), ("a\nb", 2), ("a\nc", 3)]:
        (tmp_path / "questions.txt").write_text(questions)

        assert run_here(tmp_path / "script.py", {}) == ("", "")
        assert len((tmp_path / "requests.log").read_text().splitlines()) == requests

    assert (tmp_path / "answers.txt").read_text() == "SAY: A\nSAY: C"
    assert [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING] == []
