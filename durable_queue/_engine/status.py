"""The run state of a queue, for the parts that only read it."""

from __future__ import annotations

import attrs

from durable_queue.health import RecoveryReport, RunState


@attrs.define
class Status:
    """The state of a queue and what its last start has recovered; only `Lifecycle` changes them."""

    state: RunState = RunState.IDLE
    recovery: RecoveryReport | None = None
    is_closed: bool = False
