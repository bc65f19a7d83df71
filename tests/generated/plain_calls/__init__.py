"""Generated programs run as plain calls and through the queue, and both must give the same."""
