"""Names for the things that a cached result depends on, where the user's code has no name for them.

These names are stored in entries. They also appear in the message that says why a call runs again.
"""

OWN_CODE = "its code"
INSTANCE = "the instance"
VERSION = "version="
PYTHON = "the version of Python"
FOLDER = "the working directory"

KEPT_FILE = "a file that an earlier process had kept in memory"

UNKNOWN_CODE = "its code or globals"
"""Stands for a difference that has no name, as with a result of 0.4.0."""

MORE_CODE = "other code or globals"
"""Stands for the parts of a large program beyond those whose names are stored."""

PLURALS = (UNKNOWN_CODE, MORE_CODE)
