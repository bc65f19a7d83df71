"""The command `run`: shell jobs from a TOML file, driven by a `DurableQueue` over SQLite.

`jobfile` parses the file. `attempt` runs one job, using `process` and `logs`;
`leftovers` ends orphaned processes. `report` formats events and `printer` prints them.
`plan` compares the file with the stored tasks and the `journal`, and `store` writes the result. `run` combines them.
"""
