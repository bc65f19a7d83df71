"""The commands that read and change any queue.

`perform` starts them, `store` reads tasks, and `output` prints them. `opening` chooses between `queue_file` and
`queue_database`, which have what is special to SQLite and to PostgreSQL. Only `shell_jobs` knows how `run` stores its
jobs. The other modules hold the commands.
"""
