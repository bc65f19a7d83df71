"""Runs the rules of `_core` with an event loop, a clock, a storage and handlers.

The way of a task: `drafts` checks it, `writer` stores it, `worker` claims it, `attempt` calls its handler, and `worker`
hands the outcome back to `writer`.
"""
