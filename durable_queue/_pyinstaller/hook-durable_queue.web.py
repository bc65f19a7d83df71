"""Adds the dashboard's files to a frozen program: by itself PyInstaller collects only modules."""
# ruff: noqa: N999  # PyInstaller prescribes the name

from pathlib import Path

_WEB = Path(__file__).parents[1] / "web"

datas = [(str(_WEB / folder), f"durable_queue/web/{folder}") for folder in ("static", "templates")]
