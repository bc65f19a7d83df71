"""The fixtures of the tests with several processes."""

from tests.processes.conftest import bench, clock, file, open_queue, storage  # noqa: F401
