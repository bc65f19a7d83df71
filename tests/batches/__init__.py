"""Batched functions: which tasks share a call, and what that means for each of them."""
