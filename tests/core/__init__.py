"""The tests of ``durable_queue/_core``. Its storages are checked by `tests.contract`."""
