"""Finds out what the user has edited since the finished tasks of a run ran.

Begin with `program`, which takes the digests of a script's task functions. `outline` says what such a digest covers.
`recording` stores the digests while tasks run, and `changes` compares them at the next start.
"""
