"""Markers for completed effects: the in-memory implementation, and the rules that it shares with the databases."""

lazy from durable_queue._core.values.codec import usual_converter
lazy from durable_queue.transactional._markers import (
    MemoryEffects,
    marker_result,
    note_marker,
    second_marker,
    step_of,
    stored_step,
)

__all__ = [
    "MemoryEffects",
    "marker_result",
    "note_marker",
    "second_marker",
    "step_of",
    "stored_step",
    "usual_converter",
]
