"""Wake-ups between the processes that use one file (S19.12).

A wake-up is only a hint. A process that misses one notices the change at its next poll.

Begin with `wake_ups`, which says who wakes whom. `channels` carries the hints, through `sockets` or `windows`.
"""
