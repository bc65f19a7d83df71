"""What the result of a function with ``cache=True`` depends on: its code, its arguments and its files.

Begin with `states`, which decides whether a stored result fits a call, and with `entries`, which has the stored form.
`code` takes the digest of one function. `files` and `watch` deal with files. `compat` upgrades the results of 0.4.0.

The cache that uses all this is in `_engine/caching`.
"""
