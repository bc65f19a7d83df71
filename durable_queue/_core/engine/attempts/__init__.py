"""One attempt: the call of its handler, and the outcome.

Begin with `attempt`. `local` does the work behind the handler's `TaskContext`, and `runner` stands for other processes.
"""
