"""`durable-queue run`: shell jobs from a TOML file, as tasks of a queue."""
