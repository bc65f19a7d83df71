"""What keeps a ready task from starting, and how many slots there are."""
