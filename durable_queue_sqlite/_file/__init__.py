"""The database as a file: opening it, locks, checkpoints and backups."""
