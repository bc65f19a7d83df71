"""The command line.

`main` starts a command with the options that `parser` has read. `jobs` is all of `run`, `work` all of `work`, and
`operate` holds the other commands; it may import `jobs`, but not the reverse. All print through `terminal`, and
`address` keeps passwords out of what they print.
"""
