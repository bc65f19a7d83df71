"""The parts of `run`. Begin to read at `session`."""
