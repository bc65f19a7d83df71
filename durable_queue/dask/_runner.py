"""`DaskRunner`. `_call` runs on the cluster, and `_watch` follows the calls from the queue's process."""

try:
    from distributed import Client
    from distributed.comm.addressing import parse_address
    from distributed.comm.registry import get_backend
except ImportError as error:
    raise ImportError(
        'DaskRunner needs Dask; in this environment, run: pip install "durable-queue[dask]"'
    ) from error

import secrets
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from durable_queue._core.engine.attempts.local import LocalBackend
from durable_queue._core.engine.attempts.runner import Runner, RunnerHost
from durable_queue._core.engine.handlers.middleware import name_of
from durable_queue._core.engine.registry.task_type import TaskType
from durable_queue._core.model.states import RunState
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.util.checks import check_delay
from durable_queue._core.util.times import Duration
from durable_queue._processes.importing import is_being_defined
from durable_queue.dask._call import pack, sendable
from durable_queue.dask._watch import Link, Watch


class DaskRunner(Runner):
    """Hands the tasks of one queue off to a Dask cluster, where they outlive the queue's process.

    It is connected while the queue is the consumer. Its methods are for the queue.

    Args:
        scheduler: the scheduler's address, or a connected `distributed.Client`, synchronous or not. Only the client's
            address and security settings are used: the runner has its own connection.
        lost_after: how long the scheduler may be unreachable before the attempts on it fail.

    Raises:
        TypeError: `scheduler` is neither.
        ValueError: the address is invalid, or the client is not connected.
    """

    watches_hand_offs = True

    def __init__(self, scheduler: str | Client, *, lost_after: Duration = timedelta(minutes=1)) -> None:
        self._options = _client_options(scheduler)
        self._lost_after = check_delay(lost_after, "lost_after")
        self._link: Link | None = None
        self._watch: Watch | None = None

    def __repr__(self) -> str:
        return f"DaskRunner({self._options['address']!r})"

    def check(self, host: RunnerHost, task_type: TaskType) -> None:
        """Accept a type that is being registered, and make its tasks wait while the cluster cannot take them.

        The first type ties this runner to the queue, and adds the gate at which the tasks wait.

        Raises:
            TypeError: the handler or a middleware cannot be pickled.
            ValueError: this runner serves another queue, or the type has ``rerun_interrupted=False``.
        """
        if task_type.rerun_interrupted is False:
            raise ValueError(
                f"{task_type.name!r} has rerun_interrupted=False, but Dask repeats the calls of a worker that is lost; "
                'give it run_in="process", or rerun_interrupted=True if it is safe to repeat'
            )
        parts = {f"middleware {name_of(one)}": one for one in host.hooks.middleware}
        for what, function in {"handler": task_type.handler, **parts}.items():
            try:
                # Under `@queue.handler` it would be copied with its globals, although workers will import it by name.
                if not is_being_defined(function) or function.__module__ == "__main__":
                    pack(sendable(function))
            except Exception as error:
                raise TypeError(
                    f"the {what} of {task_type.name!r} cannot be pickled for the cluster; "
                    "make connections and locks inside it"
                ) from error
        if self._link is None or self._link.host.is_closed:
            name = f"dask {self._options['address']} ({secrets.token_hex(3)})"
            self._link = Link(host, name, self._options, self._lost_after, self)
            host.add_gate(name, self._link.gate)
        elif self._link.host is not host:
            raise ValueError("this DaskRunner serves another queue; make one for each queue")
        task_type.gates |= {self._link.name}

    def start(self, host: RunnerHost) -> None:
        """Connect, and watch the stored hand-offs."""
        assert self._link is not None  # noqa: S101 - for the type checker
        if self._watch is None or self._watch.is_stopped:
            if not host.types_of(self):
                return
            self._watch = Watch(self._link)
        self._watch.reload(
            [
                watch
                for runner in host.runners
                if isinstance(runner, DaskRunner) and (watch := runner._watch) and not watch.is_stopped  # noqa: SLF001 - the same class
            ]
        )

    async def run(
        self,
        task_type: TaskType,
        record: StoredTask,
        task: object,  # noqa: ARG002 - decoded again when it is sent, which may be after a restart
        backend: LocalBackend,
        on_start: Callable[[], object],
    ) -> None:
        """Hand an attempt off; its call is sent once that is stored."""
        assert self._watch is not None  # noqa: S101 - for the type checker
        on_start()
        backend.hand_off(self._watch.expect(task_type, record))

    def stop(self) -> None:
        """Disconnect; the calls on the cluster go on."""
        if self._link is not None and self._watch is not None:
            self._watch.stop(is_orderly=self._link.host.run_state is RunState.STOPPING)

    async def wait_stopped(self) -> None:
        """Wait a few seconds at most for the last messages to the scheduler."""
        if self._watch is not None:
            await self._watch.wait_stopped()


def _client_options(scheduler: object) -> dict[str, Any]:
    if isinstance(scheduler, Client):
        if scheduler.scheduler is None:
            raise ValueError(
                "the Dask client is not connected; await it first, or give the scheduler's address"
            )
        return {"address": scheduler.scheduler.address, "security": scheduler.security}
    if not isinstance(scheduler, str):
        raise TypeError(
            f"DaskRunner takes an address or a distributed.Client, not {type(scheduler).__name__}; "
            "for a cluster object give cluster.scheduler_address"
        )
    try:
        scheme, location = parse_address(scheduler)
        get_backend(scheme)
        if scheme in ("tcp", "tls"):
            get_backend(scheme).get_address_host_port(location)
    except ValueError as error:
        raise ValueError(
            f'{scheduler!r} is not the address of a Dask scheduler; write "tcp://host:8786"'
        ) from error
    return {"address": scheduler}
