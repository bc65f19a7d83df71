"""The command line: ``durable-queue COMMAND FILE``, or ``python -m durable_queue``."""

import sys

from durable_queue._command.main import main

__all__ = ["main"]

if __name__ == "__main__":
    sys.exit(main())
