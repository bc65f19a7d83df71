"""Records what a cached call reads, writes and starts.

Python reports each `open`, each listing and each subprocess to an audit hook. `hook` finds the call that has caused
such an event, and `events` tells that call's `Observation` what it means. At the end of the call, `trace` says which
files are inputs.

- `callers` tells whether the user's code or a library has caused an event, and `left_out` which files never count.
- `kept` has the files that a call uses without opening them, because an earlier call has loaded them.
- `words` tells whether the name of a file comes from an argument.
- `programs` reads the command line and the status of a subprocess.
"""
