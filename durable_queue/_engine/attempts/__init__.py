"""One attempt: the call of its handler, the context that the handler gets, and the outcome.

Begin with `attempt`. The handler's `TaskContext` is in `context`, and leaves its work to a `Backend`. The backend for
this process is in `local`. The one for other processes is in `_runners/remote.py`.
"""
