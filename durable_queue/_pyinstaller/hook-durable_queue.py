"""Adds the modules that attrs 26.2 imports only at their first use, where PyInstaller does not see them."""
# ruff: noqa: N999  # PyInstaller prescribes the name

hiddenimports = ["attrs.converters", "attrs.filters", "attrs.validators"]
