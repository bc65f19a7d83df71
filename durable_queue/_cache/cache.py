"""Looks up the calls of cached functions for their attempts, and makes their entries.

An attempt takes the turn of its call, and asks `Cache.look_up` before it calls its function. The answer is the outcome
of a hit, or a `Miss`, from which `Cache.remember` makes the entry afterwards. `Cache.finish` ends the turn.
"""

from collections.abc import Callable, Iterable
from functools import partial

from durable_queue._cache import names, sentences
from durable_queue._cache.calls import CachedCall, IdentifiedCall
from durable_queue._cache.drift import Degree
from durable_queue._cache.equal_calls import AnyCall
from durable_queue._cache.files import FileState, possible_file_names_in
from durable_queue._cache.lookups import Lookups, refusal_of
from durable_queue._cache.ready_hits import ReadyHits
from durable_queue._cache.watch import Watch, states_of_files_among
from durable_queue._core.engine.attempts.local import Services
from durable_queue._core.engine.handlers.backend import HandlerReturn
from durable_queue._core.engine.notices import Notice
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.model.templates import Results
from durable_queue._core.rules.outcomes import Completed, HandedOff, Outcome
from durable_queue._core.util.held_paths import paths_in


class Miss:
    """A call that has to run, the watch on its files, and whether a setting differed before the call.

    Attributes:
        obstacle: the warning that says why its result cannot be stored; None while nothing speaks against that.
    """

    def __init__(self, call: CachedCall, watch: Watch, drift: Degree, obstacle: Notice | None = None) -> None:
        self.call, self.watch, self.drift, self.obstacle = call, watch, drift, obstacle


class Cache:
    """The cache of one worker.

    Attributes:
        is_used: whether any registered function is cached.
        say: writes the lines about why calls run again; None for the log. It counts from the next start.
        lookups: what it has found out since that start.
        hits: the entries of ready tasks that it has read ahead.
    """

    def __init__(self, services: Services) -> None:
        self.say: Callable[[str], None] | None = None
        self._services = services
        # What `Watch.has_file_name` was for the first call of each function.
        self._has_file_name: dict[TaskType, bool | None] = {}
        self.start()

    def start(self) -> None:
        """Forget what an earlier start has found out: code and globals may have changed since."""
        self.lookups = Lookups(self._services, self.say)
        self.hits = ReadyHits(self.lookups)
        self.is_used = any(task_type.cache for task_type in list(self.lookups.registry.types.values()))
        self._handed_off: dict[str, tuple[AnyCall, Miss | None]] = {}

    def note_type(self, task_type: TaskType) -> None:
        """Note that a type has been registered."""
        self.is_used |= bool(task_type.cache)

    # One attempt

    def call_of(
        self, task: StoredTask, task_type: TaskType, arguments: object, results: Results | None
    ) -> CachedCall | None:
        """Return the call of a task that is about to run; None if no call of its function can be cached."""
        # The cluster may not have been told yet that an earlier attempt of this task is over.
        self.end_hand_off(task.id)
        call = self.hits.prefetched_for(task)
        if call is None or call.task_type is not task_type:
            call = self.lookups.functions.call_of(task, task_type, arguments, results)
        if (refusal := refusal_of(call)) is None:
            return call
        self.hits.take(task.id)
        task_type.notices.warn(refusal)
        return None

    async def look_up(self, call: CachedCall) -> Completed | Miss:
        """Return the outcome of a hit, or what `remember` needs."""
        if self.hits.take(call.task.id) is not call:
            await self.lookups.with_retries("get_entries", partial(self.lookups.read_entries, [call]))
        self.lookups.reports.looked_up(call)
        drift = self.lookups.drift.of_settings(call)
        [found] = await self.lookups.find([call]) if call.results else [None]
        if found is not None and (outcome := self.lookups.outcome_of(call, found)):
            await self.lookups.check_file_names([(call, found.result)])
            return outcome
        if self.lookups.reports.wants_reason(call):
            self.lookups.reports.missed(call, await self.lookups.reason_for(call))
        # The steps of an earlier attempt may have read the files when those were different.
        if await self._has_steps(call.task):
            return Miss(call, Watch((), (), (), {}), drift, sentences.HAS_EARLIER_STEPS)
        self.lookups.drift.begin_call(call)
        # One call of each function is enough for this warning, because the others usually look alike.
        texts = [] if call.task_type in self._has_file_name else possible_file_names_in(vars(call.arguments))
        named = call.state.paths if len(call.state.paths) <= sentences.MOST_GLOBAL_PATHS else ()
        return Miss(call, Watch(call.paths, named, texts, self.lookups.reports.constants_of(call)), drift)

    async def _has_steps(self, task: StoredTask) -> bool:
        read = partial(self.lookups.storage.get_step_names, task)
        return self.lookups.storage.has_steps and bool(
            await self.lookups.with_retries("get_step_names", read)
        )

    async def remember(self, miss: Miss, ran: HandlerReturn, outcome: Outcome) -> None:
        """Give the outcome of a plain return its entry, unless that could lead to a stale result."""
        call, watch, warn = miss.call, miss.watch, miss.call.task_type.notices.warn
        if isinstance(outcome, HandedOff):
            warn(sentences.HAS_HANDED_OFF)
        if not isinstance(outcome, Completed):
            return
        if ran.has_read_dependencies:
            warn(sentences.DEPENDENCIES_ARE_NOT_CACHED)
            return
        if miss.obstacle is not None:
            warn(miss.obstacle)
            return
        if (drift := max(miss.drift, self.lookups.drift.after_call(call, ran))) is Degree.DECISIVE:
            return
        if not watch.is_done:
            paths = paths_in(ran.value)
            await self.lookups.in_thread(
                partial(watch.look_after, paths), if_=watch.may_have_files or bool(paths)
            )
        if not self._has_file_name.get(call.task_type) and (watch.has_file_name is not None):
            self._has_file_name[call.task_type] = watch.has_file_name
        has_file_name = self._has_file_name.setdefault(call.task_type, None)
        if watch.has_file_name:
            warn(sentences.FILE_NAME_IS_NOT_WATCHED)
        if watch.has_folder:
            warn(sentences.FOLDER_IS_NOT_CACHED)
        elif watch.has_changed_file:
            warn(sentences.CHANGED_FILE_IS_NOT_RETURNED)
        elif watch.files is None:
            warn(sentences.FILE_CANNOT_BE_CHECKED)
        else:
            state = call.state
            result = watch.files._replace(
                digest=state.digest if drift is Degree.NONE else names.UNKNOWN_CODE,
                inputs=state.inputs,
                code=state.code if drift is Degree.NONE else None,
                result_text=outcome.result_text,
                result_facts=outcome.result_facts,
                has_read_metadata=ran.has_read_metadata,
                is_exact=True,
                notes=self.lookups.reports.notes_of(call, watch.files, has_file_name=has_file_name),
            )
            self.lookups.reports.used(call, result, watch.before)
            # `forget` may have removed the earlier results since the look-up. `CachedAttempt.add_entry` checks that
            # again before the write, except for a call on a cluster.
            earlier = () if self.lookups.turns.was_forgotten(call) else call.results
            self.lookups.attach_entry(
                outcome, call, result, [one for one in earlier if not state.has_code_of(one)]
            )

    def finish(self, call: AnyCall) -> None:
        """End the turn of a call, once the storage has all that this call will put into its entry."""
        self.lookups.turns.give_back(call)
        if isinstance(call, IdentifiedCall):
            return
        self.lookups.drift.end_call(call, has_returned=False)
        self.hits.drop_entry(call.name)

    def note_forgotten(self, entry_names: Iterable[str]) -> None:
        """Stop relying on what has been read from some entries, because `forget` has emptied them."""
        for name in entry_names:
            self.hits.drop_entry(name)
            self.lookups.turns.note_forgotten(name)

    # A task that is not cached

    async def watch_returned_files(self, task: StoredTask, arguments: object) -> Callable[[], None] | None:
        """Return what warns if a task has edited a file among its arguments that a cached call has left; or None."""
        if not (files := self.lookups.reports.returned_among(arguments)):
            return None
        now = await self.lookups.in_thread(
            partial(states_of_files_among, [file.path for file in files]), if_=True
        )
        return partial(_warn_of_edits, task, {file: files[file] for file in now if file in files})

    # A call on a cluster

    def begin_hand_off(self, call: AnyCall, miss: Miss | None) -> None:
        """Keep the miss of a call that goes to a cluster. The call keeps its turn until `end_hand_off`."""
        self._handed_off[call.task.id] = call, miss

    async def remember_hand_off(
        self, task: StoredTask, task_type: TaskType, ran: HandlerReturn, outcome: Outcome
    ) -> None:
        """Do what `remember` does, for a call that has returned on a cluster."""
        _, miss = self._handed_off.get(task.id, (None, None))
        if miss is not None:
            await self.remember(miss, ran, outcome)
        elif isinstance(outcome, Completed) and task_type.cache and task_type.cache_by is None:
            # After a restart, nobody knows what the files were before the call.
            refusals = {sentences.HAS_NO_BYTECODE.topic, sentences.TOO_MANY_PATHS.topic}
            if refusals.isdisjoint(task_type.notices.given):
                task_type.notices.warn(sentences.BEGAN_BEFORE_START)

    def end_hand_off(self, task_id: str) -> None:
        """Note that a task has no call on a cluster any more."""
        if kept := self._handed_off.pop(task_id, None):
            self.finish(kept[0])


def _warn_of_edits(task: StoredTask, files: dict[FileState, TaskType]) -> None:
    """Warn if the function of a task has edited one of these files. To delete or move one is no edit."""
    # Not in a thread: a stop during that wait would repeat a function that has returned.
    now = {file.path: file for file in states_of_files_among(file.path for file in files)}
    for file, task_type in files.items():
        if (after := now.get(file.path, file)) != file and after.size is not None:
            task_type.notices.warn(sentences.returned_file_is_changed(task.type))
