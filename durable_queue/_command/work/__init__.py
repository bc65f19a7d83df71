"""The command `work`, the only one that loads the application's code.

`loading` finds what MODULE:NAME stands for, `service` runs the queue, and `log` words what happens to its tasks.
"""
