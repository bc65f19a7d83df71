"""The commands that read and change any queue file.

`perform` starts them, `queue_file` opens FILE and finds tasks in it, and `output` prints them. Only `shell_jobs` knows
how `run` stores its jobs. The other modules hold the commands.
"""
