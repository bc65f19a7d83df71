"""For integrations: whether a function is `batched`."""

lazy from durable_queue._batches.decorator import is_batched

__all__ = ["is_batched"]
