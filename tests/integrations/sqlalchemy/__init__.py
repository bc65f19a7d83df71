"""Tasks and markers in the transactions of SQLAlchemy."""
