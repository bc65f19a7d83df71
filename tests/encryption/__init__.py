"""Encryption, and the rotation of keys."""
