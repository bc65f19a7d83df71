"""The parts of `run`.

Begin with `session`, which has the steps of one call. `resuming` decides what becomes of an unfinished run, and
`carrying` keeps what a new beginning must not lose of that run. `waiting` waits for the tasks. `progress`, `bar` and
`messages` have what the user sees.
"""
