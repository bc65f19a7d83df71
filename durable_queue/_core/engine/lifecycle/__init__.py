"""How a queue starts, pauses, drains and stops.

Begin with `lifecycle`. A start waits for the consumer lock in `standby`, and then repairs the stored tasks in
`recovering`. The states are in `_core/engine/run_status.py`, because the loop reads them too.
"""
