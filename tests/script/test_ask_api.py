"""The guide's tool for a paid API, as real processes, against a server that counts the requests."""

import csv
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.docs.pages import ROOT
from tests.docs.quiet import python_path, twice_without_warnings
from tests.helpers.throttles import THROTTLES
from tests.helpers.waiting import until
from tests.script.edited import ADVICE, NO_EFFECTS
from tests.script.paid_api import answer_to, serving

pytestmark = [pytest.mark.integration, pytest.mark.slow]

TOOL = ROOT / "docs" / "examples" / "ask_api.py"
SLOTS = 4
QUESTION = "Is this review positive or negative?"
TEXTS = [f'{number:03}: "très bon", {{really}}\nsecond line' for number in range(200)]


class Desk:
    """A working directory with a copy of the tool and a CSV file."""

    def __init__(self, path, api):
        self.path = path
        self.api = api
        self.key = api.key
        self.question = QUESTION
        self.tool = Path(shutil.copy(TOOL, path))
        self.save(TEXTS)

    def save(self, texts):
        """Write the rows as Excel does, with a byte order mark and CRLF."""
        self.texts = texts
        with (self.path / "reviews.csv").open("w", encoding="utf-8-sig", newline="") as file:
            csv.writer(file).writerows([("text", "id"), *((text, at) for at, text in enumerate(texts))])

    def edit(self, old, new):
        source = self.tool.read_text("utf-8")
        assert source.count(old) == 1
        self.tool.write_text(source.replace(old, new), "utf-8")

    def skip_waits(self):
        """Have the tool run in simulated time, because it takes a server's refusals for over a quarter of an hour."""
        self.edit(
            "    main()",
            "    from durable_queue.testing import simulate\n\n    with simulate():\n        main()",
        )

    def ask_instead(self, question):
        self.edit(self.question, question)
        self.question = question

    @contextmanager
    def started(self, limit=None, *options):
        self.api.requests.clear()
        options += () if limit is None else ("--limit", str(limit))
        settings = {
            "API_URL": self.api.url,
            "API_KEY": self.key,
            "no_proxy": "*",
            "PYTHONPATH": python_path(),
        }
        with subprocess.Popen(
            [sys.executable, self.tool, "reviews.csv", "answers.csv", *options],
            cwd=self.path,
            env={**os.environ, **settings},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    @contextmanager
    def stuck_after(self, done):
        """Start the tool, and wait until the answers of `done` rows are stored and the server holds every slot."""
        self.api.hold(self.texts[done:])
        in_flight = set(self.texts[done : done + SLOTS])
        with self.started() as process:
            # A slot gets its next task in the write that stores the outcome of its last one.
            until(self.api.texts, lambda texts: in_flight <= set(texts) or process.poll() is not None)
            assert process.poll() is None, process.communicate()
            yield process

    def finish(self, process, limit=None, errors=None):
        """Wait for the tool, check each row that it has written, and return its stderr."""
        texts, errors = self.texts[:limit], errors or {}
        printed, said = process.communicate()
        assert process.returncode == 0, said
        assert printed == f"Wrote {len(texts)} rows to answers.csv, {len(errors)} with an error.\n"
        with (self.path / "answers.csv").open(encoding="utf-8-sig", newline="") as file:
            header, *rows = csv.reader(file)
        assert header == ["text", "id", "answer", "error"]
        for at, (text, row) in enumerate(zip(texts, rows, strict=True)):
            answer = "" if text in errors else answer_to("small", f"{self.question} {text}")
            assert row == [text, str(at), answer, errors.get(text, "")]
        return said

    def run(self, limit=None, errors=None, says=""):
        """Run the tool, check its file and its stderr, and return the texts that it has sent."""
        with self.started(limit) as process:
            assert self.finish(process, limit, errors) == says
        return self.api.texts()

    def dry_run(self):
        """Return the line of the plan about `ask`."""
        with self.started(None, "--dry-run") as process:
            printed, said = process.communicate()
        assert (process.returncode, said, self.api.requests) == (0, "", [])
        return printed.splitlines()[0]


@pytest.fixture
def desk(tmp_path):
    with serving() as api:
        yield Desk(tmp_path, api)


@pytest.mark.skipif(sys.platform == "win32", reason="Ctrl+C cannot be sent to one process")
@twice_without_warnings("ask_api.py", expected=["the queue ends: a handler has raised SystemExit"])
@pytest.mark.long
def test_no_row_is_paid_for_twice_unless_a_kill_finds_it_in_flight(desk):
    """S29.2, S29.5, S29.7, S29.8, S29.11, S29.12, S29.13, S30.2, S30.4, S30.5, S30.8."""
    # A wrong key leaves an unfinished run, and is not remembered as the answer of a row.
    desk.key = "wrong"
    with desk.started() as process:
        printed, said = process.communicate()
    assert (process.returncode, printed) == (1, "")
    assert (
        said == "the queue ends: a handler has raised SystemExit\nThe API refuses this account: wrong key\n"
    )
    assert len(desk.api.requests) <= SLOTS

    desk.key = desk.api.key
    assert desk.run(limit=10) == TEXTS[:10]

    with desk.stuck_after(50) as process:
        process.send_signal(signal.SIGINT)
        line = f"Waiting for {SLOTS} running tasks. Press Ctrl+C again to stop at once.\n"
        assert process.stderr.readline() == line
        desk.api.hold([])
        assert process.wait() == -signal.SIGINT
        assert process.stderr.read().endswith("\nKeyboardInterrupt\n")
    assert desk.api.texts() == TEXTS[10 : 50 + SLOTS]

    with desk.stuck_after(100) as process:
        process.kill()
        assert process.communicate() == ("", "")
    desk.api.hold([])
    assert desk.api.texts() == TEXTS[50 + SLOTS : 100 + SLOTS]

    # The rows that were in flight at the kill are sent again.
    # The equal rows are neighbours, so that they get their slots at the same time.
    desk.save(["added"] * SLOTS + TEXTS + TEXTS[:3])
    desk.key = desk.api.key = "second key"
    assert desk.run() == [*TEXTS[100:], "added"]

    desk.ask_instead("Is this review polite?")
    line = f"ask runs again, because PROMPT has changed.{ADVICE}\n"
    assert desk.run(says=line) == [*TEXTS, "added"]

    desk.ask_instead(QUESTION)
    assert desk.run(says=f"ask takes its results from before the change of PROMPT.{NO_EFFECTS}\n") == []

    desk.edit("    response = client", '    print("asking", file=sys.stderr)\n    response = client')
    desk.edit("cache=True", 'cache="arguments"')
    desk.save([*TEXTS, "last"])
    assert desk.run(says="asking\n") == ["last"]


def with_file(desk, content):
    """Run the tool on a file, with an earlier output in its place. Return its status and its stderr."""
    (desk.path / "reviews.csv").write_bytes(content)
    (desk.path / "answers.csv").write_text("old")
    with desk.started() as process:
        _, said = process.communicate()
    return process.returncode, said


def output_of(desk):
    return (desk.path / "answers.csv").read_text("utf-8-sig")


@pytest.mark.parametrize(
    ("content", "output"),
    [
        (b"text,,\nGood,first,second\n", "text,,,answer,error\nGood,first,second,{},\n"),
        (b"\n,\nId, Text \n\n1,Good\n,\n \n", "Id,Text ,answer,error\n1,Good,{},\n"),
        (b'id, text\n1, "Good "\n', "id,text,answer,error\n1,Good ,{},\n"),
        (b"id,text\n1,\n2,Good\n", "id,text,answer,error\n1,,,no text\n2,Good,{},\n"),
    ],
    ids=["no headings", "letter case and empty rows", "spaces", "no text"],
)
def test_a_file_as_people_save_it_is_written_whole(desk, content, output):
    assert with_file(desk, content) == (0, "")
    assert output_of(desk) == output.format(answer_to("small", f"{QUESTION} Good"))
    assert desk.api.texts() == ["Good"]


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"text\nGood\nBroke at once, sadly\n", "Line 3 has 2 cells, not 1"),
        (b"id,text\n1,Good\nBad\n", "Line 3 has 1 cells, not 2"),
        (b"text,answer,error\nGood,,no answer yet\n", 'column "answer" or "error" already'),
        (b"id;text\n1;Good\n", "commas between its cells. It is: ['id;text']"),
        (b"text,Text\nGood,Bad\n", 'one heading "text"'),
        (b"", 'one heading "text"'),
        (b'text\n"Good\nBad\n', "quotes in pairs: unexpected end of data"),
        (b"text\nTr\xe8s bon\n", "must be UTF-8"),
    ],
)
def test_an_unclear_file_is_refused_before_any_request(desk, content, cause):
    status, said = with_file(desk, content)

    assert (status, desk.api.requests, output_of(desk)) == (1, [], "old")
    assert cause in said


def test_the_source_is_refused_as_the_target(desk):
    (desk.path / "answers.csv").hardlink_to(desk.path / "reviews.csv")
    with desk.started(1) as process:
        assert process.communicate() == ("", "The target must be another file than the source.\n")
    assert desk.api.requests == []


def test_an_answer_that_cannot_be_written_leaves_the_last_output(desk):
    desk.edit('"w", encoding="utf-8-sig"', '"w", encoding="ascii"')
    status, said = with_file(desk, "text\nGood\nTrès bon\n".encode())

    assert (status, output_of(desk)) == (1, "old")
    assert "UnicodeEncodeError" in said


def test_a_quota_loses_no_row_and_costs_one_refusal_a_slot(desk):
    """S14.16, S30.1."""
    desk.save([f"row {number}" for number in range(300)])
    desk.api.quota = 50
    desk.run()

    assert [period["answered"] for period in desk.api.periods] == [50] * 6
    assert all(1 <= period["refused"] <= SLOTS for period in desk.api.periods[:-1])


def test_the_tool_ends_although_some_rows_are_always_throttled(desk):
    """S14.17: those rows are enough to take every slot."""
    desk.save(TEXTS[:10])
    desk.skip_waits()
    desk.api.faults = {text: [(429, {"Retry-After": "0.01"})] * 99 for text in TEXTS[:SLOTS]}
    with desk.started() as process:
        desk.finish(process, errors=dict.fromkeys(TEXTS[:SLOTS], "no answer yet, run again"))

    assert set(desk.api.texts()) == set(TEXTS[:10])


@pytest.mark.long
@pytest.mark.parametrize("slots", [1, 4, 16])
@pytest.mark.parametrize("kind", THROTTLES)
def test_no_row_is_lost_to_a_server_that_throttles(desk, kind, slots):
    """S14.18."""
    desk.save([f"row {number}" for number in range(300)])
    desk.edit(f"max_concurrent_tasks={SLOTS}", f"max_concurrent_tasks={slots}")
    # The refused requests would otherwise use up the tool's own rate, and the test would wait for a minute.
    desk.edit("RateLimit(500,", "RateLimit(50_000,")
    desk.api.throttle = kind(20, seconds=0.25)

    assert len(desk.run()) >= 300


def test_the_tool_ends_if_the_server_always_asks_for_a_pause(desk):
    """S14.18, S30.22."""
    desk.skip_waits()
    desk.api.throttle = lambda now: 0.01
    with desk.started() as process:
        _, said = process.communicate()

    assert process.returncode == 1
    assert "failed in a row" in said


def test_an_empty_account_ends_the_tool_with_the_text_of_the_server(desk):
    """S30.1."""
    desk.api.refusal = '{"error": {"code": "insufficient_quota"}}'
    desk.api.faults = {text: [(429, {})] for text in TEXTS}
    with desk.started() as process:
        _, said = process.communicate()

    assert (process.returncode, said.splitlines()[-1]) == (
        1,
        f"The API refuses this account: {desk.api.refusal}",
    )
    assert len(desk.api.requests) <= SLOTS


def test_a_passing_400_is_not_remembered(desk):
    """S29.7, S30.22."""
    desk.save(TEXTS[:30])
    desk.api.faults = {text: [(400, {})] for text in TEXTS[:30]}
    with desk.started() as process:
        process.communicate()
    desk.api.faults.clear()

    assert process.returncode == 1
    assert desk.run() == TEXTS[:30]


def test_a_dry_run_counts_the_requests_and_writes_nothing(desk):
    """S30.24, S30.25."""
    desk.save(TEXTS[:10])
    files = sorted(desk.path.iterdir())
    assert desk.dry_run() == "ask: 10 to run (10 because no result is stored)"
    assert sorted(desk.path.iterdir()) == files

    desk.run(limit=4)
    desk.ask_instead("Is this review polite?")
    assert desk.dry_run() == "ask: 10 to run (6 because no result is stored; 4 because PROMPT has changed)"


def test_the_tool_gives_up_if_every_row_fails(desk):
    """S30.22: the calls in the other slots finish."""
    desk.api.faults = {text: [(404, {})] for text in TEXTS}
    with desk.started() as process:
        _, said = process.communicate()

    assert process.returncode == 1
    assert said.splitlines()[-1].startswith(
        "The cause: ask(...) failed with HTTPStatusError: Client error '404"
    )
    assert 20 <= len(desk.api.requests) < 20 + SLOTS


def test_a_refusal_is_remembered_and_any_other_failure_is_not(desk):
    """S29.7, S30.2, S30.6: only the temporary faults are retried within a run."""
    refused, busy, dropped, unexpected, plain = texts = TEXTS[:5]
    desk.save(texts)
    desk.api.faults = {
        refused: [(413, {})],
        busy: [(503, {})],
        dropped: [(None, {})],
        unexpected: [(404, {})],
    }
    errors = {refused: "413 not this one"}

    with desk.started() as process:
        said = desk.finish(process, errors={**errors, unexpected: "no answer yet, run again"})
    assert re.fullmatch(
        r"task '\w+' of type 'ask' failed .*HTTPStatusError.*\n"
        r"The run has gone on without 1 task:\n"
        r"  1 call of ask with HTTPStatusError:\n"
        r"    ask\(\.\.\.\), task \w{8}\n"
        r"To see the arguments and the traceback.*\n"
        r"An edit of ask repeats all its completed calls.*\n",
        said,
    )
    assert desk.api.texts() == [refused, busy, busy, dropped, dropped, unexpected, plain]

    assert desk.run(errors=errors) == [unexpected]
