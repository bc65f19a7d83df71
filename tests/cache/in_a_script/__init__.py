"""What the cache does and says when a script is edited between its runs."""
