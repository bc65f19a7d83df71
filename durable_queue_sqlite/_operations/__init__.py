"""What the connection's thread does with a `Session`: reads, writes, checkpoints and backups."""
