"""What keeps a ready task from starting. Begin with `limiter`, which applies the concurrency limits, rates and gates.

This belongs to the client's half, because `register` checks the limits and `explain` names them.
"""
