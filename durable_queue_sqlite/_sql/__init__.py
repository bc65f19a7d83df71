"""The tables, the statements, and the form of a row."""
