"""The storages: the contract that each has to pass, and what is special about SQLite and PostgreSQL."""
