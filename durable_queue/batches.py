"""`batched`: let one call of a function do the work of many tasks."""

lazy from durable_queue._batches.decorator import batched, is_batched

__all__ = ["batched", "is_batched"]
