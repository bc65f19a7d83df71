"""Keeps the optional imports of tqdm out of a frozen program, unless other code imports them too.

The bar of `run` needs none of them. PyInstaller would bundle each one that is installed, and Qt with them.
"""
# ruff: noqa: N999  # PyInstaller prescribes the name

excludedimports = ["IPython", "ipywidgets", "matplotlib", "pandas"]
