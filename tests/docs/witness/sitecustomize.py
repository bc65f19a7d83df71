"""Notes the warnings of a process in the file that WARNINGS_FILE names, wherever the program sends its own log.

Python imports this file at its start if this folder is in PYTHONPATH.
"""

import json
import logging
import os
import warnings
from pathlib import Path

FILE = os.environ.get("WARNINGS_FILE")
make_record = logging.getLogRecordFactory()


def note(warning):
    with Path(FILE).open("a", encoding="utf-8") as file:
        file.write(f"{json.dumps(warning)}\n")


def note_record(*arguments, **keywords):
    record = make_record(*arguments, **keywords)
    # `makeLogRecord` makes a record without a name, and fills it afterwards.
    if record.name and record.name.startswith("durable_queue") and record.levelno >= logging.WARNING:
        note(record.getMessage())
    return record


def note_warning(message, category, filename, lineno, *_):
    # What one dependency's use of another deprecates is hidden from users, and changes with their versions.
    is_of_dependency = (
        "site-packages" in filename and "durable_queue" not in filename.partition("site-packages")[2]
    )
    if not (is_of_dependency and issubclass(category, DeprecationWarning | PendingDeprecationWarning)):
        note(f"{filename}:{lineno}: {category.__name__}: {message}")


if FILE:
    note(None)  # stands for the start of a process
    logging.setLogRecordFactory(note_record)
    warnings.simplefilter("default")
    warnings.showwarning = note_warning
