"""The former names of private modules that have moved, where something stored has such a name.

A digest of the cache names the module of each class that a function reaches. A pickle does so too, and a Dask cluster
may hold pickled calls and outcomes during an upgrade.
"""

FORMER_NAMES = {
    "durable_queue._engine.events.subscriptions": "durable_queue._engine.subscriptions",
    "durable_queue._engine.handlers.backend": "durable_queue._engine.attempts.backend",
    "durable_queue._engine.handlers.context": "durable_queue._engine.attempts.context",
    "durable_queue._engine.handlers.middleware": "durable_queue._engine.attempts.middleware",
    "durable_queue._engine.handlers.running_step": "durable_queue._engine.attempts.running_step",
    "durable_queue._engine.registry.arguments": "durable_queue._engine.arguments",
    "durable_queue._options.enqueue": "durable_queue._options",
    "durable_queue._options.register": "durable_queue._register_options",
    "durable_queue._runners.current_span": "durable_queue._telemetry.current_span",
    "durable_queue._util.times": "durable_queue._times",
    "durable_queue.blocking._events": "durable_queue._blocking.events",
    "durable_queue.blocking._inline": "durable_queue._blocking.inline",
    "durable_queue.blocking._loop_thread": "durable_queue._blocking.loop_thread",
    "durable_queue.encryption._cipher": "durable_queue._encryption.cipher",
    "durable_queue.functions._methods": "durable_queue._methods",
    "durable_queue.storage._ordering": "durable_queue._ordering",
}
"""By the present name of a module, its name in earlier releases. Digests go on using that name."""

PRESENT_NAMES = {
    **{former: present for present, former in FORMER_NAMES.items()},
    "durable_queue._engine.cluster_call": "durable_queue._runners.dask.call",
    "durable_queue._engine.remote": "durable_queue._runners.remote",
}
"""By the name that a pickle of an earlier release may have, the present name of the module."""
