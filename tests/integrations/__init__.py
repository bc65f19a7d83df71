"""The queue together with other libraries and tools."""
