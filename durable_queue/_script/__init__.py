"""The parts of `run`.

Begin with `session`, which has the steps of one call. `resuming` decides what becomes of an unfinished run, and
`waiting` waits for the tasks. `progress`, `bar` and `messages` have what the user sees.
"""
