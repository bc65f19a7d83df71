"""The commands that read and change any queue.

`perform` starts them, `store` reads tasks, and `output` prints them. `opening` chooses between `queue_file` and
`queue_database`, which have what is special to SQLite and to PostgreSQL. Only `shell_jobs` knows how `run` stores its
jobs as tasks. The other modules hold the commands.

A command should start quickly, so a shared module imports late what only some commands use. A command that goes on for
long, such as `watch`, has to load all that it needs when it starts, because it may outlive its installation.
"""
