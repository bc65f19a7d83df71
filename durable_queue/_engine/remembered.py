"""`context.step`: call a function once for a task, and remember its result (S20.1). Loaded at its first use."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

import cattrs

from durable_queue import _json
from durable_queue._checks import is_coroutine_function
from durable_queue._engine.faults import Faults
from durable_queue._engine.threads import HandlerThreads, Returned
from durable_queue._json import JsonText
from durable_queue.effects import RunningStep, running_step
from durable_queue.errors import EffectDoneError, PayloadError, TaskCancelledError
from durable_queue.serialization import encode_result
from durable_queue.storage import QueueStorage, StoredStep
from durable_queue.tasks import StoredTask

_T = TypeVar("_T")


class StepStore:
    """Reads and writes the steps of all attempts of a queue; results that arrive together share a commit.

    Args:
        storage: where they are.
        faults: where failures are reported.
        is_started: whether a failed call is still to be repeated.
    """

    def __init__(self, storage: QueueStorage, faults: Faults, is_started: Callable[[], bool]) -> None:
        self.storage = storage
        self._faults = faults
        self.is_started = is_started
        self._batch: list[StoredStep] = []
        self._write: asyncio.Task[None] | None = None

    def save(self, step: StoredStep) -> asyncio.Task[None]:
        """Return the write that stores a step."""
        if not self._batch or self._write is None or self._write.done():
            self._batch = []
            self._write = asyncio.Task(self._save_after(self._write), name="durable_queue steps")
        self._batch.append(step)
        return self._write

    async def _save_after(self, previous: asyncio.Task[None] | None) -> None:
        if previous is not None and not previous.done():
            await asyncio.wait([previous])
        batch, self._batch = self._batch, []
        await self.persist(self.storage.save_steps, batch)

    async def persist(self, method: Callable[..., Awaitable[_T]], *arguments: object) -> _T:
        """Call a method of the storage, waiting out an outage: a handler must not fail, or repeat a step, for it."""
        has_failed = False
        while True:
            try:
                answer = await method(*arguments)
            except Exception as error:
                if isinstance(error, NotImplementedError) or not self.is_started():
                    raise
                has_failed = True
                self._faults.report(method.__name__, error)
                await self._faults.wait()
            else:
                if has_failed:
                    self._faults.clear(wrote=False, quiet=False)
                return answer


class Steps:
    """The steps of one attempt.

    Attributes:
        threads: how many of their functions run in a thread.
        calls: how many are being called.
        is_cut_short: whether `stop` has cancelled one.
        unstorable: why a result could not be stored, which fails the task whatever the handler does.
    """

    def __init__(
        self, task: StoredTask, store: StepStore, pool: HandlerThreads, converter: cattrs.Converter
    ) -> None:
        self.threads = self.calls = 0
        self.unstorable: PayloadError | None = None
        self._task = task
        self._store = store
        self._pool = pool
        self._converter = converter
        self._used: set[str] = set()
        self._stored: asyncio.Task[frozenset[str]] | None = None
        self.is_cut_short = self._is_stopped = self._is_aborted = False
        # What the attempt waits for, each with the asyncio task whose cancellation ends it, if there is one.
        self._pending: dict[asyncio.Future[Any], asyncio.Task[Any] | None] = {}

    async def run(self, name: str, call: Callable[[], Any]) -> Any:
        """Return the remembered result of a step, calling its function if there is none."""
        if self.unstorable is not None:
            raise self.unstorable
        if name in self._used:
            raise ValueError(
                f"the step {name!r} was used before in this attempt; in a loop, number the names"
            )
        self._used.add(name)
        ended = self._track(asyncio.get_running_loop().create_future(), asyncio.current_task())
        try:
            # The names once, so that a new step costs no read.
            self._stored = self._stored or asyncio.Task(self._read_names())
            text = await self._read(name) if name in await _shielded(self._stored) else None
            if text is None and (self._is_stopped or self._is_aborted or not self._store.is_started()):
                raise TaskCancelledError(f"the attempt is to end, so the step {name!r} was not begun")
            return _json.decode(text or await self._call(name, call))
        finally:
            ended.set_result(None)

    async def _call(self, name: str, call: Callable[[], Any]) -> JsonText:
        running = RunningStep(self._task, name)
        if not is_coroutine_function(call):
            # A thread cannot be cancelled, so its result is stored even if its caller is.
            job = self._track(asyncio.Task(self._call_plain(running, call)))
            found = (await _shielded(job)).value
            if isinstance(found, JsonText):
                return found
            return await self._remember(running, await self._value_of(running, lambda: found))
        return await self._remember(running, await self._value_of(running, call))

    async def _call_plain(self, running: RunningStep, call: Callable[[], Any]) -> Returned:
        """Return the stored result, or the awaitable that a wrapper such as a lambda has returned."""
        self.threads += 1
        try:
            value = await self._value_of(running, partial(self._pool.run, call, lambda: None))
        finally:
            self.threads -= 1
        if value is None and running.has_seen_request and not running.is_marked:
            # As for a plain handler (S5.10): it has given up, and must not count as done.
            raise TaskCancelledError(
                f"the step {running.name!r} returned nothing after it had seen that it is to end"
            )
        return Returned(value if inspect.isawaitable(value) else await self._remember(running, value))

    async def _remember(self, running: RunningStep, value: object) -> JsonText:
        """Store a result; `failures.is_payload_failure` knows this frame by its name in stored tracebacks."""
        if self._is_aborted:
            raise asyncio.CancelledError
        # The application may have rolled its transaction back.
        if running.is_marked and (marked := await self._read(running.name)):
            return marked
        try:
            step = running.stored(encode_result(self._converter, value))
        except PayloadError as error:
            error.add_note(f"It is the result of the step {running.name!r}.")
            self.unstorable = error
            raise
        await _shielded(self._track(self._store.save(step)))
        return step.result_text

    async def _value_of(self, running: RunningStep, call: Callable[[], Awaitable[Any]]) -> Any:
        token = running_step.set(running)
        self.calls += 1
        try:
            return await call()
        except EffectDoneError:
            # The thread of an abandoned attempt has marked this step first; its result counts.
            if not running.is_marked:
                raise
            return None
        finally:
            self.calls -= 1
            running_step.reset(token)

    async def _read_names(self) -> frozenset[str]:
        return frozenset(await self._store.persist(self._store.storage.get_step_names, self._task))

    async def _read(self, name: str) -> JsonText | None:
        return await self._store.persist(self._store.storage.get_step, self._task, name)

    def _track(self, work: asyncio.Future[_T], caller: asyncio.Task[Any] | None = None) -> asyncio.Future[_T]:
        self._pending[work] = caller
        work.add_done_callback(self._untrack)
        return work

    def _untrack(self, work: asyncio.Future[Any]) -> None:
        self._pending.pop(work, None)
        if not work.cancelled():
            # Its caller may have been cancelled, and asyncio would log the error with the application's text.
            work.exception()

    async def finish(self) -> None:
        """Wait for the steps that outlast their handler, so that none runs beside the next attempt (S20.2)."""
        while (left := [work for work in self._pending if not work.done()]) and not self._is_aborted:
            try:
                await asyncio.wait(left)
            except asyncio.CancelledError:
                self.stop()

    def stop(self) -> None:
        """Cancel the callers of the running steps, and begin no new one; threads and writes go on."""
        self._is_stopped = True
        for work, caller in self._pending.items():
            if caller is not None and not work.done() and not caller.cancelling():
                self.is_cut_short = True
                caller.cancel()

    def abort(self) -> None:
        """Store nothing more, as at the end of the process."""
        self._is_aborted = True
        for work, caller in self._pending.items():
            (caller or work).cancel()


async def _shielded(work: asyncio.Future[_T]) -> _T:
    """Like `asyncio.shield`, which from Python 3.14 on logs the text of an error that comes after a cancellation."""
    if not work.done():
        await asyncio.wait([work])
    return work.result()
