"""The tests of the queue, in folders that follow those of the source."""
