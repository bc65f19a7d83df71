"""What the user changes between two runs: files, code, settings, and the options of `@task`."""

import os
from collections import defaultdict
from pathlib import Path

from tests.generated.cached_programs import probe


class Folders:
    """The working directory of the script, and that of the plain program. Each edit of a file goes to both."""

    def __init__(self, parent):
        self.real, self.plain = parent / "real", parent / "plain"
        self._time = 1_600_000_000
        self._written = {}
        for folder in (self.real, self.plain):
            for name in ("in", "out", "kit", probe.TRACES):
                (folder / name).mkdir(parents=True)

    def tick(self):
        """Return a time that is later than that of every file."""
        self._time += 10
        return self._time

    def write(self, name, content, time=None):
        time = time or self.tick()
        for folder in (self.real, self.plain):
            (folder / name).write_text(content)
            os.utime(folder / name, (time, time))

    def delete(self, name):
        for folder in (self.real, self.plain):
            (folder / name).unlink(missing_ok=True)

    def save(self, program):
        """Write those files of a program whose text has changed."""
        for name, content in program.files().items():
            if self._written.get(name) != content:
                self._written[name] = content
                self.write(name, content)

    def states(self):
        """Return the contents of each file that a function may read or write, by its relative path."""
        paths = [path for pattern in ("in/*", "out/*", "*.txt") for path in self.real.glob(pattern)]
        return {one.relative_to(self.real): one.read_text() for one in paths}

    def inputs(self):
        return sorted(Path("in", one.name) for one in (self.real / "in").iterdir())


class Editor:
    """Draws edits. Each method makes one, and returns a description.

    Attributes:
        option: the argument of the script's root.
    """

    def __init__(self, chance, program, folders):
        self._chance, self._program, self._folders = chance, program, folders
        self._history, self._earlier_texts = [], defaultdict(list)
        self._editable = [*program.pieces, *program.functions, program.root]
        self.option = 0
        # Some users try one thing again and again, which fills the entries of its calls.
        first = next((one for one in program.functions if one.cache), program.last)
        self._favourite, self._zeal = chance.choice([first, *first.uses]), chance.choice([0, 10, 60])

    def edit_some(self, *, is_unfinished):
        self._history.append([(one, one.number) for one in self._editable])
        weights = {
            self._change_favourite: self._zeal,
            self._change_number: 12,
            self._change_root: 15 if is_unfinished else 2,
            self._switch_cache: 12 if is_unfinished else 0,
            self._undo: 6,
            self._change_file: 8,
            self._change_cache: 4,
            self._change_version: 1.5,
            self._change_default: 1.5,
            self._change_option: 5 if is_unfinished else 1,
            self._add_comment: 1,
        }
        count = self._chance.choice([0, 1, 1, 1, 2, 2, 3])
        edits = self._chance.choices(list(weights), list(weights.values()), k=count)
        # The next start then asks for fewer calls.
        if is_unfinished and self._chance.random() < 0.25:
            edits.append(self._delete_input)
        if any(one.is_refused for one in self._program.functions) and self._chance.random() < 0.7:
            edits.insert(0, self._follow_refusals)
        return [edit() for edit in edits]

    def _follow_refusals(self):
        refused = [one for one in self._program.functions if one.is_refused]
        for function in refused:
            function.version = 1
        return f"version=1 for {[one.name for one in refused]}"

    def _other_than(self, number):
        # There are few values, so that an edit is often undone by chance too.
        return (number + self._chance.randint(1, 3)) % 4

    def _change_number(self):
        program = self._program
        used = [piece for function in program.functions for piece in function.uses]
        return self._change(self._chance.choice([*program.pieces, *used, *program.functions]))

    def _change_root(self):
        root = self._program.root
        return self._change(self._chance.choice([root, *root.uses]))

    def _change_favourite(self):
        return self._change(self._favourite)

    def _change(self, one):
        one.number = self._other_than(one.number)
        return f"the number of {one.name} is {one.number}"

    def _undo(self):
        steps = self._chance.randint(2, 5)
        for one, number in self._history[-steps:][0]:
            one.number = number
        return f"the numbers are those of {steps} runs ago"

    def _add_comment(self):
        one = self._chance.choice(self._editable)
        one.comments += 1
        return f"a comment above {one.name}"

    def _change_cache(self):
        cached = [one for one in self._program.functions if one.cache]
        for function in cached:
            function.cache = self._program.draw_cache()
        return f"the values of cache are {[one.cache for one in cached]}"

    def _switch_cache(self):
        program = self._program
        # After a failure, some users add the cache wherever it is missing.
        uncached = [one for one in program.functions if not one.cache]
        for function in uncached if self._chance.random() < 0.3 else [self._chance.choice(program.functions)]:
            function.cache = False if function.cache else program.draw_cache()
        return f"the values of cache are {[one.cache for one in program.functions]}"

    def _change_version(self):
        function = self._chance.choice(self._program.functions)
        function.version = self._chance.choice([one for one in (None, 1, 2) if one != function.version])
        return f"the version of {function.name} is {function.version}"

    def _change_default(self):
        function = self._chance.choice(self._program.functions)
        function.default = self._other_than(function.default)
        return f"the default of {function.name} is {function.default}"

    def _change_option(self):
        self.option = self._other_than(self.option)
        return f"the option is {self.option}"

    def _delete_input(self):
        for name in (last := self._folders.inputs()[-1:]):
            self._folders.delete(name)
        return f"{last}: deleted"

    def _change_file(self):
        chance, folders = self._chance, self._folders
        written = sorted(f"out/{one.name}" for one in (folders.real / "out").iterdir())
        name = chance.choice(written if written and chance.random() < 0.4 else ["in/a", "in/b", "in/c"])
        path = folders.real / name
        edits = ["deleted", "same size", "same time", "same size and time", "only a new time"]
        edit = chance.choice(edits) if path.exists() else "added"
        if self._earlier_texts[name] and chance.random() < 0.5:
            edit = "undone"
        text = path.read_text() if path.exists() else None
        time = int(path.stat().st_mtime) if edit in ("same time", "same size and time") else None
        if edit == "undone":
            new = self._earlier_texts[name].pop()
        else:
            self._earlier_texts[name].append(text)
            other = "".join(chance.choices("stuvwxyz", k=len(text or "new")))
            new = {"deleted": None, "same time": f"{text}+", "only a new time": text}.get(edit, other)
        if new is None:
            folders.delete(name)
        else:
            folders.write(name, new, time)
        return f"{name}: {edit}"
