"""For adapters: a request to the consumer, and how many new tasks a storage names in one announcement."""

lazy from durable_queue._core.storage.capabilities import MAX_ARRIVALS, Request

__all__ = ["MAX_ARRIVALS", "Request"]
