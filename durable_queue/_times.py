"""The former location of functions of `durable_queue.clock`. Pickles of 0.4.0 and 0.5.0 name this module."""

from durable_queue._util.times import as_timedelta, check_instant, check_span, later

__all__ = ["as_timedelta", "check_instant", "check_span", "later"]
