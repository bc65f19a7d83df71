"""The background worker of a command-line tool: a process that runs the tasks after the command has ended.

`launcher` is the side of the command, and `background` that of the worker. `state` tells how the two agree.
"""
