"""Kills a script of effects at random, and edits its input and its code between the starts."""
