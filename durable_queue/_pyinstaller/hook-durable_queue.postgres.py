"""Adds the migrations to a frozen program: by itself PyInstaller collects only modules."""
# ruff: noqa: N999  # PyInstaller prescribes the name

from pathlib import Path

datas = [(str(Path(__file__).parents[1] / "postgres" / "migrations"), "durable_queue/postgres/migrations")]
