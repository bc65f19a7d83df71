"""The cache. The files here test digests and the states of files, without a queue."""
