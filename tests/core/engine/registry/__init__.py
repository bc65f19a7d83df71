"""The task types that a queue knows, and their versions."""
