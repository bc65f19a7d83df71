"""The rules of the core, without an event loop."""
