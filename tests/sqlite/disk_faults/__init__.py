"""Faults of the machine under a queue that is at work: files, disks, processes."""
