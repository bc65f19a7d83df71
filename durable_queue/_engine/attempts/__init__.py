"""One attempt: the call of its handler, the context that the handler gets, and the outcome."""
