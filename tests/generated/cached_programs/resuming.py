"""What S30 says that a run does with an unfinished run of the same call. Nothing here uses the code of `run`.

There is one question: would beginning anew repeat a completed uncached call?

- If not, the run begins anew, provided that it has cached calls or that its root has changed. It then sees the program
  and the files as they are at that time.
- Otherwise the run goes on. It keeps the plan of its root and the results of its completed tasks, and names what has
  changed since those ran. All other calls see the present code and files.

Only the cache looks at files. So a run need not name a changed file that concerns the root or an uncached call.
"""

from collections import Counter, defaultdict
from pathlib import Path

from tests.generated.cached_programs.differences import require
from tests.generated.cached_programs.model import OWN_FILES, changes_since, outline_of_root
from tests.generated.cached_programs.output import BEGINS_ANEW, IS_KEPT
from tests.generated.cached_programs.pieces import IMPORT, NAMES_OF_FILES, reached_from
from tests.generated.cached_programs.programs import FLAG, TWIN


class Resuming:
    """The decision of one run, which is made before that run starts.

    Args:
        story: has the program and the tasks of the unfinished run. Without tasks, the root has made no plan yet.
        files: the contents of each file before the run.

    Attributes:
        goes_on: whether the run keeps a plan.
    """

    def __init__(self, story, files):
        self._cache, self._counts, self._files = story.cache, story.counts, files
        self._functions = functions = {name: story.program.function_of(name) for name in story.tasks}
        self._done, self._left = dict(story.done), story.tasks.keys() - story.done
        self._unsafe = [
            name for name, one in self._done.items() if not (one.was_cached and functions[name].cache)
        ]
        now = outline_of_root(story.program) if story.tasks else {}
        self._root_edits = {name for name, number in now.items() if number != story.root_outline[name]}
        self._unset = {FLAG for name in self._left if functions[name].reads_flag}
        self._has_cached_calls = any(one.cache for one in functions.values())
        gains = self._has_cached_calls or self._root_edits or self._unset
        self.goes_on = bool(self._unsafe or (story.tasks and not gains))

    def check(self, run, output):
        """Check which calls a run has repeated, and what it has said of the changes."""
        self._check_calls(Counter(label for moment, label in run.trace if moment == "began"))
        needed, allowed = defaultdict(set), defaultdict(set)
        if self.goes_on:
            needed[IS_KEPT, "root"] = self._root_edits | self._unset
            for name, done in self._done.items():
                function = self._functions[name]
                must, may = self._changes_of(function, done)
                needed[IS_KEPT, function.name] |= must
                allowed[IS_KEPT, function.name] |= may
        elif not self._has_cached_calls:
            needed[BEGINS_ANEW, "root"] = self._root_edits or self._unset
        output.check_changes(needed, {key: allowed[key] | names for key, names in needed.items()})
        self._count(named={function for _topic, function in output.changes})

    def _check_calls(self, begun):
        left = Counter(name.removesuffix(TWIN) for name in self._left)
        for label in (name.removesuffix(TWIN) for name in self._unsafe):
            require(begun[label] <= left[label], "a completed uncached call is repeated", label)
        kind = "the root is called again" if self.goes_on else "the run does not begin anew"
        require(begun["root"] == (not self.goes_on), kind, f"{begun['root']} calls of the root")

    def _changes_of(self, function, done):
        """Return what a run that keeps a completed call has to name, and what else it may name."""
        edits = changes_since(done.outline, function)
        has_lost_file = isinstance(done.value.returned, Path) and done.value.returned not in self._files
        true = edits | ({OWN_FILES} if has_lost_file else set())
        # S30.16: without an entry, a module that a child imports inside its code is not compared.
        edits -= {one.name for one in reached_from(function) if one.kind is IMPORT}
        if not function.cache:
            return edits, true
        call = self._cache.call(function, done.arguments, self._files)
        is_up_to_date = done.value.returned in [one.value.returned for one in call.fitting()]
        # A call that ran without the cache is not compared with the entry of an earlier one.
        if done.result is None:
            return edits if function.cache is True else set(), true
        reasons = set() if is_up_to_date else call.reasons_against(done.result)
        # These lines name a file only by the global that has its `Path`.
        unnamed = {one.name for one in reached_from(function) if one.kind in NAMES_OF_FILES}
        reasons = {OWN_FILES if name in unnamed else name for name in reasons}
        # One reason for a call is enough, and a change of the function goes before one of the call's own files.
        return reasons - {OWN_FILES} or reasons, reasons | true

    def _count(self, named):
        functions = {one for one in self._functions.values() if one.name in named}
        ending = "were named" if self.goes_on else "began anew" + " and said why" * bool(named)
        self._counts.update(
            {
                f"edited roots that {ending}": bool(self._root_edits),
                "edited uncached functions that were named": sum(not one.cache for one in functions),
                "outdated cached functions that were named": sum(bool(one.cache) for one in functions),
                "unset globals that were named": bool(self._unset) and self.goes_on,
                "plans that were kept without a completed call": self.goes_on and not self._done,
                "kept calls of newly cached functions": sum(
                    bool(self._functions[one].cache) for one in self._unsafe
                ),
            }
        )
