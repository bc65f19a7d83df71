"""Compares what a run has written to stderr and to the log with what it had to say, and with what it might say.

A run has to say a thing once the call that it is about has got far enough. Before that it only may, because a kill or a
failure can come between the look-up of a call and its end. A line that nothing calls for is a difference.
"""

import re
from collections import Counter, defaultdict
from pathlib import Path

from tests.generated.cached_programs import probe
from tests.generated.cached_programs.differences import require
from tests.generated.cached_programs.model import Reason
from tests.script.edited import ADVICE, NO_EFFECTS, OR_PYTHON

RUNS_AGAIN, GOES_BACK = "runs again", "goes back"

_SOME = "Some calls of "
_LINES = {
    RUNS_AGAIN: (
        rf"(?:{_SOME})?(\w+) runs? again, because (.+) ha(?:s|ve) changed(?:{OR_PYTHON})?\.({re.escape(ADVICE)})?"
    ),
    GOES_BACK: rf"(?:{_SOME})?(\w+) (?:takes its|take their) results from before the change of (.+)\.(){NO_EFFECTS}",
}
_OWN_FILE = r"(\w+) runs again where a file has changed, beginning with (.+)\."
_SETTLED = r"Continuing an unfinished run: (\d+) finished calls? without a cache (?:is|are) not repeated\."
_DROPPED = r"The run has left out (\d+) unfinished calls? of (\w+) that the script no longer asks for\. If the run .+"
_MORE = r" and \d+ more"
_PIECE = re.compile(r"PIECE_\d+")


class Output:
    """What one run has said.

    Args:
        stderr: has the warnings of the log too.
        has_fault: whether a task has failed or was killed, at this start or at an earlier one of its run.

    Attributes:
        lines: by topic and function, the reason that is given, and whether its list of names is shortened.
        files: by function, the file of one call that is given as the reason.
        named: by function, the pieces that its warnings name.
        settled: how many settled calls it is said to have found.
        dropped: by function, how many unfinished calls it is said to have left out.
    """

    def __init__(self, stderr, *, has_fault):
        self.lines, self.named = {}, defaultdict(set)
        self._allowed, self._needed = defaultdict(set), set()
        self.files, self._changed_files, self._needs_file = {}, defaultdict(set), set()
        self._may_name, self._must_name = defaultdict(set), defaultdict(set)
        self.settled, self.dropped, self._others = 0, Counter(), []
        readers = self._read_warning, self._read_line, self._read_file, self._read_settled, self._read_dropped
        for line in stderr.splitlines():
            is_expected = has_fault and line.startswith(probe.LOGGED_OF_TASK)
            if not (is_expected or any(read(line) for read in readers)):
                self._others.append(line)

    def _read_warning(self, line):
        """Return whether it is a warning that names a function, and pieces for the first time."""
        function, pieces = re.search(r"'([a-z]+_\d)'", line), pieces_in(line)
        if not (line.startswith(probe.LOGGED) and function and pieces) or pieces & self.named[function[1]]:
            return False
        self.named[function[1]] |= pieces
        return True

    def _read_line(self, line):
        """Return whether it is the first line on one topic for one function."""
        for topic, pattern in _LINES.items():
            if (match := re.fullmatch(pattern, line)) and (topic, match[1]) not in self.lines:
                is_second = any(function == match[1] for _, function in self.lines)
                require(line.startswith(_SOME) == is_second, "only a second line is about some calls", line)
                self.lines[topic, match[1]] = Reason(_names_in(match[2]), bool(match[3])), _is_shortened(line)
                return True
        return False

    def _read_file(self, line):
        """Return whether it is the first line that names a file of one call of a function."""
        if (match := re.fullmatch(_OWN_FILE, line)) and match[1] not in self.files:
            self.files[match[1]] = Path(match[2])
            return True
        return False

    def _read_settled(self, line):
        """Return whether it counts the settled calls."""
        if match := re.fullmatch(_SETTLED, line):
            self.settled += int(match[1])
        return bool(match)

    def _read_dropped(self, line):
        """Return whether it counts the dropped calls of a function."""
        if match := re.fullmatch(_DROPPED, line):
            self.dropped[match[2]] += int(match[1])
        return bool(match)

    def allow_line(self, topic, function, reasons, *, is_needed):
        self._allowed[topic, function.name] |= reasons
        if is_needed:
            self._needed.add((topic, function.name))

    def allow_files(self, function, paths, *, is_needed):
        self._changed_files[function.name] |= paths
        if paths and is_needed:
            self._needs_file.add(function.name)

    def allow_warning(self, function, pieces, *, is_needed):
        self._may_name[function.name] |= pieces
        if is_needed:
            self._must_name[function.name] |= pieces

    def check(self):
        for topic, function in sorted(self._needed):
            require((topic, function) in self.lines, f"no line says that a function {topic}", function)
        for key, (said, is_shortened) in self.lines.items():
            allowed = self._allowed[key]
            require(allowed, "a line that nothing calls for", key)
            is_true = any(
                said == one
                or (is_shortened and said.names <= one.names and said.has_advice == one.has_advice)
                for one in allowed
            )
            require(is_true, "a line with a wrong reason", f"{key} {said}\n  expected one of: {allowed}")
        for function in sorted(self._needs_file - self.files.keys()):
            # After a reason for all calls of a function, nothing is said of single ones.
            require((RUNS_AGAIN, function) in self.lines, "no line names the file of a call", function)
        for function, path in self.files.items():
            require(path in self._changed_files[function], "a line with a wrong file", f"{function} {path}")
        for function, pieces in self._must_name.items():
            require(pieces <= self.named[function], "a warning is missing", f"{function} {sorted(pieces)}")
        for function, pieces in self.named.items():
            require(pieces <= self._may_name[function], "a warning that nothing calls for", function)
        require(not self._others, "other output", self._others)


def pieces_in(text):
    return set(_PIECE.findall(text))


def _is_shortened(line):
    return bool(re.search(_MORE, line))


def _names_in(text):
    """Return the names of a list in a sentence, with each piece under one name."""
    names = re.split(", | and ", re.sub(_MORE, "", text))
    return frozenset((_PIECE.findall(name) or [name])[0] for name in names)
