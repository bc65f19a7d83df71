"""The database as a file: opening it, locks, owners and damage.

Begin with `opening`. `consumer_lock` allows one consumer at a time, and `locks` protects the write-ahead log.
"""
