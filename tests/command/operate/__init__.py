"""The commands that read and change a queue file."""
