"""One story for each seed: starts of a script with edits between them, until a start ends with 0.

    python -m tests.generated.second_runs.story FIRST_SEED COUNT

The checks use only the script's log of effects, and nothing of the queue's own reasoning.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from contextlib import closing
from pathlib import Path

from durable_queue import BlockingQueue
from durable_queue.encryption import Keys, new_key
from tests.docs.quiet import python_path

SOURCE = Path(__file__).with_name("script.py").read_text(encoding="utf-8")
KILLED, REFUSED, FAILED = 9, 3, 4
MOST_STARTS = 12

EFFECTS = {
    "mail": ["mail"],
    "save": ["fetch", "save"],
    "post": ["post"],
    "order": ["order", "ship"],
    "announce": ["announce", "notify"],
    "book": ["flight", "hotel"],
    "file_away": ["file_away"],
    "welcome": ["welcome"],
}
"""By the kind of a row, the effects that it needs."""

WITH_GREETING = {"post", "ship"}
"""The effects that take the result of the cached function."""


class Story:
    def __init__(self, seed, folder):
        self.random, self.folder, self.source = random.Random(seed), folder, SOURCE
        self.kinds = self.random.sample(sorted(EFFECTS), self.random.randint(1, 4))
        self.names = (f"{self.random.choice(self.kinds)}-{number}" for number in range(1000))
        self.plan = {
            "rows": [],
            "form": self.random.choice(["returning", "spawning", "ordered", "list"]),
            "slots": self.random.choice([1, 1, 3]),
            "key": self.random.choice([None, None, new_key()]),
            "accepts": False,
        }
        self.most_asked = Counter()
        self.may_be_refused = self.has_accepted = False
        self.told = []
        for _ in range(self.random.randint(3, 7)):
            self.add_row()

    @property
    def rows(self):
        return self.plan["rows"]

    def play(self):
        """Return how many starts have ended in each way."""
        statuses = Counter()
        for number in range(MOST_STARTS + 2):
            is_wild = number < MOST_STARTS
            if not is_wild:
                self.correct_rows()
            status = self.start(kill_at=self.random.randint(1, 8 + 7 * number) if is_wild else 0)
            statuses[status] += 1
            self.check_no_repeat()
            if status == 0 or (status == KILLED and self.has_returned()):
                self.check_all_done()
                return statuses
            self.plan["accepts"] = status == REFUSED or (self.plan["accepts"] and status == KILLED)
            if is_wild and status != REFUSED:
                self.edit()
        raise AssertionError("the run never returns")

    def start(self, kill_at):
        self.plan |= {"kill_at": kill_at, "is_flaky": self.random.random() < 0.5}
        self.most_asked |= Counter(self.rows)
        self.has_accepted |= self.plan["accepts"]
        (self.folder / "plan.json").write_text(json.dumps(self.plan), encoding="utf-8")
        (self.folder / "script.py").write_text(self.source, encoding="utf-8")
        done = subprocess.run(
            [sys.executable, "script.py"],
            cwd=self.folder,
            env=os.environ | {"PYTHONPATH": python_path()},
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )
        self.told.append(f"{self.plan}\n -> {done.returncode} {done.stdout}{done.stderr}")
        assert done.returncode in (0, KILLED, REFUSED, FAILED)
        assert done.returncode != REFUSED or (self.may_be_refused and not self.plan["accepts"])
        assert done.returncode != FAILED or any(row.endswith("!") for row in self.rows)
        assert done.returncode != 0 or json.loads(done.stdout) == self.rows
        return done.returncode

    def has_returned(self):
        """Whether the kill came after the last write of the run."""
        keys = Keys([self.plan["key"]]) if self.plan["key"] else None
        with closing(BlockingQueue(self.folder / "state.db", encryption=keys)) as queue:
            return any(one.metadata["durable_queue.run"] == "returned" for one in queue.get_tasks(limit=1))

    # Edits

    def edit(self):
        edits = [self.add_row, self.repeat_row, self.correct_rows, self.shuffle, self.edit_effect]
        if self.random.random() < 0.3:
            edits += [self.remove_row, self.edit_cached_code]
        for edit in self.random.sample(edits, self.random.randint(0, 2)):
            self.told.append(edit.__name__)
            edit()

    def add_row(self):
        name = next(self.names)
        is_wrong = name.startswith("mail") and self.random.random() < 0.3
        self.rows.insert(self.random.randint(0, len(self.rows)), name + "!" * is_wrong)

    def repeat_row(self):
        if equal := [row for row in self.rows if row.startswith(("mail", "book"))]:
            self.rows.append(self.random.choice(equal))

    def correct_rows(self):
        self.rows[:] = [row.removesuffix("!") for row in self.rows]

    def shuffle(self):
        self.random.shuffle(self.rows)

    def remove_row(self):
        if self.rows[1:]:
            self.rows.pop(self.random.randrange(len(self.rows)))
            self.may_be_refused = True

    def edit_effect(self):
        """Rename the parameter of `mail`, or name it back."""
        old, new = ("row", "address") if "def mail(row" in self.source else ("address", "row")
        mail = 'def mail({0}: str) -> str:\n    effect("mail", {0})\n    return {0}\n'
        assert mail.format(old) in self.source
        self.source = self.source.replace(mail.format(old), mail.format(new))

    def edit_cached_code(self):
        self.source = self.source.replace('GREETING = "', 'GREETING = "O ')
        self.may_be_refused = True

    # Checks

    def log(self):
        path = self.folder / "log.jsonl"
        return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]

    def check_no_repeat(self):
        """No effect happens after its end was stored, and one that was cut short is repeated with its key."""
        stored, keys = set(), defaultdict(set)
        for kind, *words in self.log():
            if kind == "stored":
                stored.update(words)
                continue
            key, function, row, *others = words
            assert key not in stored, f"{function} of {row} was repeated"
            # Another text makes another call. So does another answer to a call that had only begun.
            call = function, row, *(others[-1:] if function in {*WITH_GREETING, "file_away"} else ())
            keys[call].add(key)
            # Each start gives `welcome` another argument, so it is only known again once it has completed.
            assert len(keys[call]) <= self.most_asked[row] or function == "welcome", (
                f"{call} has got a new key"
            )
        ended = Counter((function, row) for (function, row, *_), own in keys.items() for _ in own & stored)
        for (function, row), number in ended.items():
            may_differ = function in WITH_GREETING and 'GREETING = "O ' in self.source and self.has_accepted
            assert number <= self.most_asked[row] or may_differ, f"{function} of {row} has completed again"

    def check_all_done(self):
        """Each row of the last start has had its effects, with the text of the last code."""
        effects = [words for kind, *words in self.log() if kind == "effect"]
        greeting = self.source.partition('GREETING = "')[2].partition('"')[0]
        for row, number in Counter(self.rows).items():
            for function in EFFECTS[row.partition("-")[0]]:
                own = [words for words in effects if words[1:3] == [function, row]]
                if function in WITH_GREETING:
                    own = [words for words in own if words[-1].startswith(greeting)]
                assert len({words[0] for words in own}) >= number, f"{function} of {row} is missing"


def play(seed, folder):
    """Play one story, and return how many starts have ended in each way. A failure tells the whole story."""
    story = Story(seed, folder)
    try:
        return story.play()
    except AssertionError as error:
        error.add_note("\n".join([f"seed {seed}:", *story.told]))
        raise


def main():
    first, count = map(int, sys.argv[1:])
    total = Counter()
    for seed in range(first, first + count):
        with tempfile.TemporaryDirectory() as folder:
            total += play(seed, Path(folder))
    print(f"{count} stories; starts by exit status: {dict(total)}")


if __name__ == "__main__":
    main()
