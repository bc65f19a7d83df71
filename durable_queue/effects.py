"""For adapters: the rules of the markers for completed effects."""

lazy from durable_queue._core.values.codec import usual_converter
lazy from durable_queue.transactional._markers import (
    marker_result,
    note_marker,
    second_marker,
    step_of,
    stored_step,
)

__all__ = ["marker_result", "note_marker", "second_marker", "step_of", "stored_step", "usual_converter"]
