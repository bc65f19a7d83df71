"""The check that an example gives no warning, for the test that already runs it."""

import json
import os
import re
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from tests.docs.pages import ROOT

WITNESS = Path(__file__).with_name("witness") / "sitecustomize.py"


def python_path(*folders):
    """Return a PYTHONPATH with these folders and the repository, which keeps the witness if there is one."""
    return os.pathsep.join(filter(None, [*map(str, folders), os.environ.get("PYTHONPATH"), str(ROOT)]))


@contextmanager
def twice_without_warnings(*examples, expected=()):
    """Fail if a Python process that the block starts gives a warning, or logs one for the queue. Also a decorator.

    Args:
        examples: the files of docs/examples that the block runs at least twice, in one folder and on one state. Write
            them as literals, because test_no_warnings.py reads them from the source.
        expected: a pattern for each log line of a failure that the block causes on purpose.
    """
    with TemporaryDirectory() as folder:
        file = Path(folder, "warnings")
        file.touch()
        with patch.dict(os.environ, WARNINGS_FILE=str(file), PYTHONPATH=python_path(WITNESS.parent)):
            yield
        notes = [json.loads(line) for line in file.read_text("utf-8").splitlines()]
    assert notes.count(None) >= 2, f"fewer than two processes of {examples} have loaded the witness"
    unexpected = [one for one in notes if one and not any(re.fullmatch(pattern, one) for pattern in expected)]
    assert not unexpected, "\n".join([f"warnings of {examples}:", *unexpected])
