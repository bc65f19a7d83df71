"""`run_in="process"`: a pool of processes on this machine.

Begin with `pool`, which runs in the queue's process. `child` is the program of the other processes.
"""
