"""Lets Python 3.14 run the packages. `.ci/windows` installs this if there is no Python 3.15 for Windows.

Each lazy import becomes an ordinary one, as under Nuitka. So the tests of what a program loads are skipped.
"""

import builtins
import re
import sys
import types
from importlib.machinery import SourceFileLoader

import typing_extensions

_source_to_code = SourceFileLoader.source_to_code


def _without_lazy(loader, data, path, *args, **options):
    if isinstance(data, bytes):
        data = re.sub(rb"(?m)^lazy (?=from |import )", b"", data)
    return _source_to_code(loader, data, path, *args, **options)


SourceFileLoader.source_to_code = _without_lazy
types.LazyImportType = type("LazyImportType", (), {})
sys.lazy_modules = set()
builtins.sentinel = typing_extensions.sentinel
builtins.frozendict = type("frozendict", (dict,), {})
