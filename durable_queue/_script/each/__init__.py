"""`run_each`: a window of rows moves over the calls. Only the cache outlasts it, so no run is ever continued.

A *row* is one item of the iterable. A *chunk* is the rows that are read together, and enqueued in one write.

The code begins in `stream`, which has the generator. `beginning` empties the storage. `reading` takes the rows from the
iterable, and `fitness` says which functions it refuses. `window` finds the outcome of each row, in the cache or through
a task. `chunks` stores those tasks, and deletes them again. `ctrl_c` sees a Ctrl+C in the caller's loop. `zipping`
refuses an iterable that the caller reads too.
"""
