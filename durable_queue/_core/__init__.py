"""The rules of the queue.

A rule reads through a `Transaction` and puts its changes there. It has no event loop, clock, random source or log, and
it never writes: the engine stores the transaction afterwards.
"""
