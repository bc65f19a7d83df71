"""Tells whether a subprocess has ended between two moments."""

from __future__ import annotations

import sys

if sys.platform == "win32":

    def usage_of_ended_subprocesses() -> object:
        """Return a value that never changes: Windows keeps no such account."""
        return None

else:
    import resource

    def usage_of_ended_subprocesses() -> object:
        """Return a value that changes whenever this process has waited for the end of a subprocess."""
        return resource.getrusage(resource.RUSAGE_CHILDREN)
