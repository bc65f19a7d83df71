"""Plays generated stories with batched functions, and again with the same functions for one item (S35.1)."""
