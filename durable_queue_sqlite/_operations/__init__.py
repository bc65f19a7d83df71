"""What the connection's thread does with a `Session`: reads, writes, checkpoints and backups.

Begin with `writing`, which stores a list of changes, and with `reading`.
"""
