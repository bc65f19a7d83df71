"""The former location of `RunningStep`, which `durable_queue.effects` exports. Pickles up to 0.7.0 name this module."""

from durable_queue._engine.handlers.running_step import RunningStep

__all__ = ["RunningStep"]
