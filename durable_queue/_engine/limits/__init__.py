"""What keeps a ready task from starting, and how many slots there are.

Begin with `limiter`, which applies the concurrency limits, rates and gates. `keyed` and `lanes` find the tasks that
may start under a limit for each key. `tuner` adapts the number of slots to what `meter` has measured.
"""
