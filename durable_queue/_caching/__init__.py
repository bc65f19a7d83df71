"""What the result of a function with ``cache=True`` depends on: its code, its arguments and its files.

Begin with `states`, which decides whether a stored result fits a call, and with `entries`, which has the stored form.
`code` describes one function, with the help of `parts` and the modules named ``code_*``. `files` and `watch` deal with
files. `outline` is the narrower comparison that `run` makes before it resumes.

The code is read as bytecode, because only the loaded code says what will run. The source file may have changed, and a
notebook or a frozen program has none.

The cache that uses all this is in `_engine/caching`.
"""
