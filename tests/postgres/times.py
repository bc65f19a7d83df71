"""Decorators that change the adapter's private times for one test."""

from unittest.mock import patch


def quick(test):
    """Shorten the times, and keep their order."""
    for shorten in (
        patch.multiple(
            "durable_queue.postgres._listener", HEARTBEAT=0.2, ANSWER_TIMEOUT=1.2, SERVER_TIMEOUT=3.0
        ),
        patch("durable_queue.postgres._link.PATIENCE", 0.8),
        patch("durable_queue.postgres._consumer_lock.GIVE_UP_AFTER", 1.6),
    ):
        test = shorten(test)
    return test


no_come_back = patch("durable_queue.postgres._consumer_lock.COME_BACK_EVERY", 3600)
"""A storage takes a lost lock again only in a call, so that the test decides who gets it."""
