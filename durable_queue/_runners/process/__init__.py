"""`run_in="process"`: a pool of processes on this machine."""
