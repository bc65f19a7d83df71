"""Encryption of what a queue stores (S27). Loaded only for a queue that has keys."""
