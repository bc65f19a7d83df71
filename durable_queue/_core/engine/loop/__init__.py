"""The consumer's loop: write outcomes, claim the next tasks, and wake up when something is due.

Begin with `worker`, which decides what the transactions of `client/writer.py` contain. `parts` assembles the objects
that keep the state, such as `slots`, `timers` and `failed_writes`. `keyed` and `lanes` find the tasks that may start
under a limit for each key. `tuner` adapts the number of slots to what `meter` has measured.
"""
