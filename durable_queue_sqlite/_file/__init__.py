"""The database as a file: opening it, locks, owners and damage."""
