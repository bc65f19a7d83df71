"""The PostgreSQL adapter, against a real server that the tests start."""
