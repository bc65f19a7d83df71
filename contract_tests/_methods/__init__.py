"""What every storage must do: the thirteen methods, and those that have a default."""
