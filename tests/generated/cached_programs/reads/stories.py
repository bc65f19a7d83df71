"""A story is a program with a row of runs, and edits between them. The plain program works in a folder beside it.

The laws:

- Each result and each returned file is that of the plain call in a fresh import. Only a process that has kept a file
  from before an edit may differ from that, and only in what it has kept.
- A call runs again only if something that it depends on differs from the last time. If the cache can tell which files
  each row uses, those are the row's own files. Otherwise they are the files of all rows of its function.

Nothing here uses the code of the cache.
"""

import json
from random import Random

from tests.generated.cached_programs import probe
from tests.generated.cached_programs.differences import expect, require
from tests.generated.cached_programs.launching import run_script
from tests.generated.cached_programs.reads.driving import change
from tests.generated.cached_programs.reads.programs import SCRIPT, Program

OUTDATED = "a result differs from that of the plain call"
WRONG_FILE = "a returned file differs from that of the plain call"
REPEATED = "a call runs again although nothing has changed"
OTHER_ROW = "a call runs again for the file of another row"
KEEPS_MISSING = "a long-lived process keeps repeating a call"


class ReadsStory:
    """One program and its runs.

    Attributes:
        told: the edits and the runs, for a report.
    """

    def __init__(self, seed, folder, counts, mix):
        self._chance = chance = Random(f"reads {seed}")
        self._counts, self._mix = counts, mix
        self._real, self._plain = folder / "real", folder / "plain"
        self._program = program = Program(chance)
        self._functions = {one.name: one for one in program.functions}
        self._keys = chance.sample(program.keys, chance.randint(2, 4))
        self._has_queue = chance.random() < 0.5
        self._time, self._times, self._contents, self._sources = 1_600_000_000, {}, {}, {}
        # By call, what it has depended on when it was last made.
        self._last = {}
        self.told = []

    def files(self):
        return self._program.files()

    def play(self):
        chance, program = self._chance, self._program
        for use in program.uses:
            (self._real / use.name).mkdir(parents=True)
            (self._plain / use.name).mkdir(parents=True)
            present = [one for one in use.paths(use.way.optional, program.keys) if chance.random() < 0.5]
            for name in use.paths(use.way.files, program.keys) + present:
                self._apply((name, self._new_content(name), self._tick()))
        edits = {
            self._edit_file: 10,
            self._edit_rows: 4,
            self._edit_code: 2,
            self._touch_all: 2,
            self._spoil_output: 4 * any(one.way.output for one in program.uses),
        }
        for _ in range(self._mix.runs):
            self._run(is_long_lived=chance.random() < 0.25)
            for edit in chance.choices(list(edits), list(edits.values()), k=chance.choice([0, 1, 1, 1, 2])):
                edit()
        self._counts["programs with a keeper"] += any(one.has_keeper for one in program.functions)

    # Edits

    def _tick(self):
        self._time += 10
        return self._time

    def _new_content(self, name):
        # There are few texts, so that an edit is often undone. All have one size.
        texts = [f"TEXT = {one!r}" if name.endswith(".py") else one for one in "abc"]
        return self._chance.choice([one for one in texts if one != self._contents.get(name)])

    def _draw_edit(self, *, may_keep_time):
        chance = self._chance
        uses = [one for one in self._program.uses if one.way.files or one.way.optional]
        [use] = chance.choices(uses, [3 if one.way.keeps else 1 for one in uses])
        optional = use.paths(use.way.optional, self._keys)
        name = chance.choice(use.paths(use.way.files, self._keys) + optional)
        is_deleted = name in optional and self._contents.get(name) and chance.random() < 0.6
        # Python and Jinja themselves take a file with the same time for unchanged.
        times = [self._tick()]
        if not (name.endswith(".py") or use.way.reloads):
            times += [None, self._times.get(name)] if may_keep_time else [None]
        return name, None if is_deleted else self._new_content(name), chance.choice(times)

    def _apply(self, edit, *, is_for_plain_only=False):
        name, self._contents[name], self._times[name] = edit
        for folder in [self._plain] if is_for_plain_only else [self._plain, self._real]:
            change(folder / name, *edit[1:])

    def _edit_file(self):
        self._apply(edit := self._draw_edit(may_keep_time=True))
        self.told.append(f"edit: {edit}")

    def _edit_rows(self):
        self._keys = self._chance.sample(self._program.keys, self._chance.randint(2, 5))

    def _edit_code(self):
        one = self._chance.choice([*self._program.uses[1:], *self._program.functions])
        one.number = (one.number + self._chance.randint(1, 2)) % 3
        self.told.append(f"the number of {one.name} is {one.number}")

    def _touch_all(self):
        """Replace each file by a copy, as a checkout does."""
        for name in [*self._contents, *self._sources, *self._outputs_of(self._program.uses, self._keys)]:
            if (content := _text_of(self._real / name)) is not None:
                (self._real / name).unlink()
                self._times[name] = self._tick()
                change(self._real / name, content, self._time)
        self.told.append("all files have new times")
        self._counts["new times for all files"] += 1

    def _spoil_output(self):
        name = self._chance.choice(self._outputs_of(self._program.uses, self._keys))
        change(self._real / name, content := self._chance.choice([None, "z"]), self._tick())
        self.told.append(f"output: {name} is {content}")

    def _outputs_of(self, uses, keys):
        return [name for one in uses if one.way.output for name in one.paths([one.way.output], keys)]

    def _save_program(self):
        plain = self._program.files(is_plain=True)
        for name, text in self._program.files().items():
            if self._sources.get(name) != text:
                self._sources[name] = text
                change(self._real / name, text, self._tick())
                change(self._plain / name, plain[name], self._time)

    # Runs

    def _draw_rounds(self, *, is_long_lived):
        """Return the edits and the calls of each round. A long-lived process makes its last calls twice."""
        chance = self._chance
        calls = [(name, key) for name in self._functions for key in self._keys]
        if chance.random() < 0.5:
            chance.shuffle(calls)
        if not is_long_lived:
            return [([], calls)]
        later = [([self._draw_edit(may_keep_time=False)], calls) for _ in range(chance.randint(1, 2))]
        return [([], calls[: chance.randint(1, len(calls))]), *later, ([], calls)]

    def _launch(self, folder, rounds, *, slots=1, is_process=False):
        orders = {"rounds": rounds, "slots": slots, "has_queue": self._has_queue}
        environment = {probe.ORDERS: json.dumps(orders)}
        try:
            (ending, answers), stderr = run_script(folder / SCRIPT, environment, is_process=is_process)
        except Exception as error:  # noqa: BLE001 - the report has the story
            ending, answers, stderr = "error", repr(error), ""
        self.told += [f"    {line}" for line in stderr.splitlines()]
        require(ending == "returned", "the ending", f"{folder.name}: {answers}")
        require(probe.LOGGED not in stderr, "a warning", stderr)
        return answers

    def _run(self, *, is_long_lived):
        if is_long_lived and self._chance.random() < 0.5:
            # A process that has only hits loads nothing that could go out of date.
            self._edit_code()
        self._save_program()
        rounds, slots = self._draw_rounds(is_long_lived=is_long_lived), self._chance.choice([1, 1, 3])
        is_process = self._chance.random() < self._mix.processes
        self.told.append(
            f"{'queue' if self._has_queue else 'script'}{' as a process' * is_process}, {slots=}"
        )
        outputs = self._outputs_of(self._program.uses, self._program.keys)
        spoiled = {one for one in outputs if _text_of(self._real / one) != _text_of(self._plain / one)}
        answers = self._launch(self._real, rounds, slots=slots, is_process=is_process)
        edited = set()
        for (edits, calls), (results, called) in zip(rounds, answers, strict=True):
            self.told.append(f"    after {edits}, of {_listed(calls)} have run: {_listed(called)}")
            for edit in edits:
                self._apply(edit, is_for_plain_only=True)
                edited.add(edit[0].partition("/")[0])
            [(expected, _)] = self._launch(self._plain, [([], calls)])
            for call, found, plain in zip(calls, results, expected, strict=True):
                self._compare(call, found, plain, edited)
                is_spoiled = not spoiled.isdisjoint(self._outputs_of(self._functions[call[0]].uses, call[1:]))
                self._check_need(call, plain, called.count(list(call)), edited, is_spoiled=is_spoiled)
            spoiled -= set(
                self._outputs_of(self._program.uses, [key for name, key in calls if name == "first"])
            )
            self._counts["rounds without a call"] += not called
        for name in self._outputs_of(self._program.uses, self._keys):
            expect(WRONG_FILE, (name, _text_of(self._real / name)), (name, _text_of(self._plain / name)))
        # No later process may take what this one has computed from an outdated file.
        for function in self._program.functions:
            if any(one.way.keeps and one.name in edited for one in function.uses):
                self._last = {call: last for call, last in self._last.items() if call[0] != function.name}
                self._counts["edits of a kept file in a long-lived process"] += 1
        self._counts["runs"] += 1

    def _compare(self, call, found, plain, edited):
        """Compare a result, given the names of the folders that were edited while its process ran."""
        for index, use in enumerate(self._functions[call[0]].uses):
            may_be_old = use.name in edited and use.way.keeps and not use.way.reloads
            part = slice(2 * index, 2 * index + (1 if may_be_old else 2))
            details = f"{_listed([call])} through {use.title}: {found[part]} instead of {plain[part]}"
            require(found[part] == plain[part], OUTDATED, details)

    def _check_need(self, call, plain, count, edited, *, is_spoiled):
        """Check that a call has had a reason, if it has run."""
        function = self._functions[call[0]]
        folders = tuple(f"{one.name}/" for one in function.uses)
        of_all_rows = {name: text for name, text in self._contents.items() if name.startswith(folders)}
        outputs = [_text_of(self._plain / one) for one in self._outputs_of(function.uses, call[1:])]
        # A listing may give the same texts under other names.
        others = set(self._program.keys) - {call[1]}
        of_row = plain, outputs, {name for name in of_all_rows if not any(key in name for key in others)}
        last_of_row, last_of_all_rows = self._last.get(call, (None, None))
        self._last[call] = of_row, of_all_rows
        require(count <= 1, "a call runs twice", call)
        if of_row == last_of_row and not is_spoiled:
            if of_all_rows == last_of_all_rows:
                require(not count, KEEPS_MISSING if edited else REPEATED, call)
            elif function.is_exact:
                require(not count, OTHER_ROW, call)
                self._counts["hits after an edit for another row"] += 1
                self._counts["such hits in a batch"] += function.form == "batch"
        elif last_of_row and function.has_keeper and of_all_rows != last_of_all_rows:
            self._counts["calls with a keeper after an edit"] += count
        self._counts["calls" if count else "hits"] += 1


def _text_of(path):
    return path.read_text() if path.exists() else None


def _listed(calls):
    return " ".join(f"{name}({key})" for name, key in calls) or "none"
