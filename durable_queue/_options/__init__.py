"""The keyword options that several entry points share: those of `enqueue`, and those of `register` and `task`."""
