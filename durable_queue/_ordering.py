"""The former location of functions of `durable_queue.storage`. Pickles of 0.3.0 to 0.5.0 name this module."""

from durable_queue.storage._ordering import can_be_claimed, can_expire, ready_since

__all__ = ["can_be_claimed", "can_expire", "ready_since"]
