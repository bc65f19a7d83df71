"""The dashboard, through real servers and a real browser."""
