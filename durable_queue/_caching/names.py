"""What the cache calls those things that a result depends on and that have no name in the user's code.

They are stored in entries, and stand in the sentence that says why a call runs again.
"""

OWN_CODE = "its code"
INSTANCE = "the instance"
VERSION = "version="
PYTHON = "the version of Python"
FOLDER = "the working directory"
RETURNS = "its return annotation"

UNKNOWN_CODE = "its code or globals"
"""Stands for a difference that has no name, as with a result of 0.4.0."""

MORE_CODE = "other code or globals"
"""Stands for the parts of a large program beyond those whose names are stored."""

PLURALS = (UNKNOWN_CODE, MORE_CODE)
