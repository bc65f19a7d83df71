"""The commands that read and change any queue.

`perform` starts them, `store` finds tasks, and `output` prints them. `queue_file` has what is special to a file.
Only `shell_jobs` knows how `run` stores its jobs. The other modules hold the commands.
"""
