"""The desktop programs of the documentation, each in a process of its own."""
