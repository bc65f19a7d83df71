"""Wake-ups between the processes that use one file (S19.12). They are hints: whoever misses one polls."""
