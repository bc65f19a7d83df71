"""What the result of a function with ``cache=True`` depends on: its code, its arguments and its files."""
