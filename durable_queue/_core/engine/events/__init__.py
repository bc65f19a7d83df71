"""Tells the application what the queue has written.

`notifier` wakes the callers that wait. It also tells `subscribers`, which makes and delivers the events.
`subscriptions` has the stream that a subscriber reads.
"""
