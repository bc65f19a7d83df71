"""Which calls a running queue skips, on each storage."""
