"""Encryption of what a queue stores (S27). Loaded only for a queue that has keys.

Begin with `storage`, the wrapper that encrypts writes and decrypts reads. `records` says which parts of a task are
encrypted, and `cipher` encrypts one text. `agreement` chooses the key, and `rotation` replaces old keys.
"""
