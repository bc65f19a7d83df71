"""A queue under a load of every kind for a long time: nothing grows."""
