"""Compares what a run has written to stderr and to the log with what it had to say, and with what it might say.

A run has to say a thing once the call that it is about has got far enough. Before that it only may, because a kill or a
failure can come between the look-up of a call and its end. A line that nothing calls for is a difference.
"""

import re
from collections import defaultdict

from tests.cached_programs import probe
from tests.cached_programs.differences import require
from tests.cached_programs.model import Reason

RUNS_AGAIN, GOES_BACK = "runs again", "goes back"

_LINES = {
    RUNS_AGAIN: r'(\w+) runs again, because (.+) ha(?:s|ve) changed\.( To keep its results, use cache="arguments"\.)?',
    GOES_BACK: r"(\w+) takes its results from before the change of (.+)\.()",
}
_ABOUT_THE_LAST_RUN = ("Continuing the run of ", "Beginning anew, because ", "Warning: ")
_PIECE = re.compile(r"PIECE_\d+")


class Output:
    """What one run has said.

    Args:
        stderr: has the warnings of the log too.
        follows_unfinished: whether the storage had an unfinished run.
        has_fault: whether a task has failed or was killed, in this run or in that unfinished one.

    Attributes:
        lines: by topic and function, the reason that is given, and whether its list of names is shortened.
        named: by function, the pieces that its warnings name.
    """

    def __init__(self, stderr, *, follows_unfinished, has_fault):
        self.lines, self.named = {}, defaultdict(set)
        self._allowed, self._needed = defaultdict(set), set()
        self._may_name, self._must_name = defaultdict(set), defaultdict(set)
        self._others = []
        for line in stderr.splitlines():
            is_expected = follows_unfinished and line.startswith(_ABOUT_THE_LAST_RUN)
            is_expected |= has_fault and line.startswith(probe.LOGGED_OF_TASK)
            if not (is_expected or self._read_warning(line) or self._read_line(line)):
                self._others.append(line)

    def _read_warning(self, line):
        """Return whether it is a warning that names a function, and pieces for the first time."""
        function, pieces = re.search(r"'([a-z]+_\d)'", line), set(_PIECE.findall(line))
        if not (line.startswith(probe.LOGGED) and function and pieces) or pieces & self.named[function[1]]:
            return False
        self.named[function[1]] |= pieces
        return True

    def _read_line(self, line):
        """Return whether it is the first line on one topic for one function."""
        for topic, pattern in _LINES.items():
            if (match := re.fullmatch(pattern, line)) and (topic, match[1]) not in self.lines:
                names = re.split(", | and ", match[2])
                is_shortened = bool(re.fullmatch(r"\d+ more", names[-1]))
                names = names[:-1] if is_shortened else names
                pieces = frozenset((_PIECE.findall(name) or [name])[0] for name in names)
                self.lines[topic, match[1]] = Reason(pieces, bool(match[3])), is_shortened
                return True
        return False

    def allow_line(self, topic, function, reasons, *, is_needed):
        self._allowed[topic, function.name] |= reasons
        if is_needed:
            self._needed.add((topic, function.name))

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
        for function, pieces in self._must_name.items():
            require(pieces <= self.named[function], "a warning is missing", f"{function} {sorted(pieces)}")
        for function, pieces in self.named.items():
            require(pieces <= self._may_name[function], "a warning that nothing calls for", function)
        require(not self._others, "other output", self._others)
