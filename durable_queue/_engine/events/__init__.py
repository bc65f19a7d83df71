"""Tells the application what the queue has written.

`notifier` publishes events and wakes the callers that wait. `subscriptions` has the stream that a subscriber reads.
"""
