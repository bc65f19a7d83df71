"""The consumer's loop: write outcomes, claim the next tasks, and wake up when something is due.

Begin with `writer`, which runs the transactions, and then read `worker`, which decides what they contain. `parts`
assembles the objects that keep the state, such as `slots`, `timers`, `failed_writes` and `consumer_lock`.
"""
